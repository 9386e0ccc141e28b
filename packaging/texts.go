package main

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

// installedPath is where the packages install the program.
const installedPath = "/usr/bin/lictor"

// completion returns the completion script of a shell, for the installed program.
func completion(program, shell string) ([]byte, error) {
	b, err := output(program, "completion", shell)
	if err != nil {
		return nil, err
	}
	b = bytes.ReplaceAll(b, []byte(program), []byte(installedPath))
	if shell == "zsh" {
		// zsh reads this file when somebody completes the command for the first time. The
		// script only registers a handler for later completions. So an added last line performs the first completion.
		b = fmt.Appendf(nil, "#compdef lictor\n%s_bash_complete -o nospace -C %s\n", b, installedPath)
	}
	return b, nil
}

var (
	// subcommand finds the names in the list of commands that a help text ends with.
	subcommand = regexp.MustCompile(`(?m)^    ([a-z][a-z-]*)  +[A-Z]`)
	// heading finds the titles and the flags of an escaped help text, which the manual page shows in bold.
	heading = regexp.MustCompile(`(?m)^(?:[A-Z].*|  \\-.*)$`)
)

// connectionTopic is the help text with the flags that most commands share.
const connectionTopic = "connection"

// manFrame is the manual page without the commands.
//
//go:embed files/lictor.1.in
var manFrame string

// manPage returns the manual page lictor(1). It has the help texts of all commands as they
// are printed, because they are made for 80 columns.
func manPage(program, version string, date time.Time) ([]byte, error) {
	var page strings.Builder
	var add func(command ...string) error
	add = func(command ...string) error {
		b, err := output(program, append([]string{"help"}, command...)...)
		if err != nil {
			return err
		}
		title, text := strings.Join(command, " "), string(b)
		if title == connectionTopic {
			title = "help " + title
		}
		fmt.Fprintf(&page, ".SS %s\n.in 0\n.nf\n%s.fi\n", strings.ReplaceAll(strings.TrimSpace("lictor "+title), "-", `\-`), roff(text))
		usage, _, _ := strings.Cut(text, "\n")
		hasSubcommands := strings.Contains(usage, "command>") // <command> or <subcommand>
		if !hasSubcommands {
			return nil
		}
		for _, m := range subcommand.FindAllStringSubmatch(text, -1) {
			if m[1] == "help" {
				continue
			}
			if err := add(append(command[:len(command):len(command)], m[1])...); err != nil {
				return err
			}
		}
		return nil
	}
	err := errors.Join(add(), add(connectionTopic))
	fill := strings.NewReplacer("@DATE@", date.Format(time.DateOnly), "@VERSION@", version, "@COMMANDS@\n", page.String())
	return []byte(fill.Replace(manFrame)), err
}

// roff escapes a text for the manual page, and makes its titles and flags bold.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "^", `\(ha`, "~", `\(ti`).Replace(strings.TrimSpace(text) + "\n")
	text = strings.ReplaceAll(text, "\n.", "\n\\&.")
	return heading.ReplaceAllString(text, `\fB$0\fR`)
}

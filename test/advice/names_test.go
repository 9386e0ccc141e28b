//go:build lint

package advice

import (
	"flag"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/command/acl"
	"lictor/command/agent"
	"lictor/command/cli"
	"lictor/command/data"
	"lictor/command/operator"
	"lictor/command/security"
	"lictor/command/takeover"
)

// commandFlags returns the flags of each command. A group of commands has none.
func commandFlags() map[string]*flag.FlagSet {
	flags := map[string]*flag.FlagSet{"help": {}}
	for _, c := range slices.Concat(
		agent.Commands(), data.Commands(), acl.Commands(), security.Commands(), operator.Commands(), takeover.Commands(),
	) {
		_, in := c.WithEnvironment(&cli.Environment{Getenv: os.Getenv}).NewInvocation()
		flags[c.Name] = in.Flags
		for name := c.Name; strings.Contains(name, " "); {
			name = name[:strings.LastIndex(name, " ")]
			if flags[name] == nil {
				flags[name] = &flag.FlagSet{}
			}
		}
	}
	return flags
}

var (
	commandLine = regexp.MustCompile(`\blictor ((?:[a-z][a-z-]* ?){1,3})((?: ?(?:-[a-z]|[A-Z]{2}|%)[^ .,]*)*)`)
	flagName    = regexp.MustCompile(`(?:^|[ ("])-([a-z][a-z0-9-]*[a-z0-9])`)
	settingName = regexp.MustCompile(`(?:^|[ ("])((?:[a-z][a-z0-9_]+\.)*[a-z][a-z0-9_]+)`)
	tlsBlock    = regexp.MustCompile(`^tls\.(defaults|https|internal_rpc)(\.|$)`)

	// These look like commands, flags or settings of Lictor, and are something else.
	noCommand = regexp.MustCompile(`^gossip key|^beside`)
	noFlag    = regexp.MustCompile(`^(help|append|in|out|algorithm|provparam)$`)
	noSetting = regexp.MustCompile(`\.(json|pem|db|md|snap|info)$|^value\.|^non_voter$|^telemetry\.circonus_|^connect\.ca_config\.`)
)

// All advice, whatever its subject, names only commands and flags that exist.
func TestAdvisedCommandsExist(t *testing.T) {
	t.Parallel()
	flags := commandFlags()
	for _, m := range readSource(t).messages {
		if !m.isAdvice() {
			continue
		}
		for _, line := range commandLine.FindAllStringSubmatch(m.says, -1) {
			words := strings.Fields(line[1])
			n := len(words)
			for n > 0 && flags[strings.Join(words[:n], " ")] == nil {
				n--
			}
			if n == 0 && !noCommand.MatchString(line[1]) {
				t.Errorf("%s\nThere is no command %q", m, words[0])
			}
			if n < len(words) { // the sentence goes on
				continue
			}
			name := strings.Join(words, " ")
			for _, f := range flagName.FindAllStringSubmatch(line[2], -1) {
				if f[1] != "help" && flags[name].Lookup(f[1]) == nil {
					t.Errorf("%s\nThe command %q has no flag -%s", m, name, f[1])
				}
			}
		}
		for _, f := range flagName.FindAllStringSubmatch(m.says, -1) {
			exists := noFlag.MatchString(f[1])
			for _, fs := range flags {
				exists = exists || fs.Lookup(f[1]) != nil
			}
			if !exists {
				t.Errorf("%s\nNo command has the flag -%s", m, f[1])
			}
		}
	}
}

// All advice names only settings that the manual describes. Its tables are generated from the schema of the configuration.
func TestAdvisedSettingsExist(t *testing.T) {
	t.Parallel()
	var manual string
	for _, page := range []string{"configuration.md", "definitions.md"} {
		content, err := os.ReadFile("../../docs/reference/" + page)
		if err != nil {
			t.Fatal(err)
		}
		manual += string(content)
	}
	for _, m := range readSource(t).messages {
		if !m.isAdvice() {
			continue
		}
		for _, word := range settingName.FindAllStringSubmatch(m.says, -1) {
			name := tlsBlock.ReplaceAllString(word[1], "")
			if !strings.ContainsAny(name, "._") || noSetting.MatchString(name) {
				continue
			}
			if !strings.Contains(manual, name+"`") && !strings.Contains(manual, "`"+name+".") {
				t.Errorf("%s\nThe manual has no setting %s. If that is no setting, add it to noSetting", m, word[1])
			}
		}
	}
}

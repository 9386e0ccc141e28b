package command

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	hashicli "github.com/hashicorp/cli"

	"lictor/command/cli"
	"lictor/internal/text/spelling"
)

// overviewParts are the sections of "lictor help". Commands that are in none of them come
// last.
var overviewParts = []struct {
	title string
	names []string
}{
	{"Run an agent", []string{"agent", "init", "validate", "reload", "leave", "info", "monitor", "debug"}},
	{"Inspect and manage the cluster",
		[]string{"health", "members", "join", "join-token", "force-leave", "operator", "snapshot", "event", "rtt", "takeover"}},
	{"Encrypt the cluster's traffic", []string{"secure", "encryption", "evict", "keyring", "authority", "keygen", "tls"}},
	{"Control access", []string{"acl", "login", "logout"}},
	{"Use services and data", []string{"catalog", "services", "maint", "kv", "lock", "watch"}},
	{"This program", []string{"help", "version", "completion"}},
}

// overview returns the text of "lictor help".
func overview(commands map[string]hashicli.CommandFactory) string {
	synopses := map[string]string{"help": "Explain a command: " + cli.Program + " help kv get"}
	for name, create := range commands {
		if c, err := create(); err == nil {
			synopses[name] = c.Synopsis()
		}
	}
	width := 0
	for name := range synopses {
		width = max(width, len(name))
	}
	var b strings.Builder
	fmt.Fprintf(&b, "Usage: %s <command> [options] [arguments]\n", cli.Program)
	part := func(title string, names []string) {
		if len(names) == 0 {
			return
		}
		fmt.Fprintf(&b, "\n%s\n", title)
		for _, name := range names {
			if synopsis, ok := synopses[name]; ok {
				fmt.Fprintf(&b, "    %-*s  %s\n", width, name, synopsis)
				delete(synopses, name)
			}
		}
	}
	for _, p := range overviewParts {
		part(p.title, p.names)
	}
	part("More", slices.Sorted(maps.Keys(synopses)))
	fmt.Fprintf(&b, "\nHow commands connect to an agent: %s help %s\n", cli.Program, cli.ConnectionTopic)
	fmt.Fprintf(&b, "The manual: http://%s/ui/docs on a running agent, or\n/usr/share/doc/lictor after installing a package.", cli.DefaultHTTPAddr)
	return b.String()
}

// helpArgs rewrites "help kv get" to "kv get -help", and "kv help" to "kv -help".
func helpArgs(args []string) []string {
	if len(args) == 0 {
		return args
	}
	if args[0] == "help" {
		return append(slices.Clone(args[1:]), "-help")
	}
	last := len(args) - 1
	if _, ok := groups[strings.Join(args[:last], " ")]; ok && args[last] == "help" {
		return append(slices.Clone(args[:last]), "-help")
	}
	return args
}

// unknownCommand returns the message for a word that is not a command of group. The group ""
// is the program itself. names are all commands.
func unknownCommand(group, word string, names []string) string {
	typed := strings.TrimSpace(group + " " + word)
	text := fmt.Sprintf("Unknown command %q.", typed)
	feature, missing := missingCommands[typed]
	suggestions := similarCommands(group, word, names)
	switch {
	case missing && feature != "":
		text = fmt.Sprintf("Lictor does not support Consul's %q command: it has no %s.", typed, feature)
	case missing:
		text = fmt.Sprintf("Lictor does not support Consul's %q command.", typed)
	case strings.HasPrefix(word, "-"):
		text = fmt.Sprintf("%q needs a subcommand before the flags.", cli.Program+" "+group)
	case suggestedCommands[typed] != "":
		text += fmt.Sprintf(" Did you mean %q?", cli.Program+" "+suggestedCommands[typed])
	case len(suggestions) > 0:
		text += " Did you mean " + strings.Join(suggestions, " or ") + "?"
	}
	return text + "\nAll commands: " + strings.TrimSpace(cli.Program+" help "+group)
}

// similarCommands suggests up to three command lines for a word that is not a command of group:
// the command of group with the most similar name or, if there is none, commands of other
// groups whose name is exactly word.
func similarCommands(group, word string, names []string) []string {
	var inGroup, inOtherGroups []string
	for _, name := range names {
		parent, last := "", name
		if before, after, found := strings.CutLast(name, " "); found {
			parent, last = before, after
		}
		if parent == group {
			inGroup = append(inGroup, last)
		}
		if last == word {
			inOtherGroups = append(inOtherGroups, fmt.Sprintf("%q", cli.Program+" "+name))
		}
	}
	if near := spelling.Nearest(word, inGroup); near != "" {
		return []string{fmt.Sprintf("%q", strings.Join(strings.Fields(cli.Program+" "+group+" "+near), " "))}
	}
	slices.Sort(inOtherGroups)
	return inOtherGroups[:min(len(inOtherGroups), 3)]
}

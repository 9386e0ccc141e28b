package command

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/cli"

	"lictor/agent/config/spelling"
)

// overviewParts are the sections of "lictor help". Commands that are in none of them come
// last.
var overviewParts = []struct {
	title string
	names []string
}{
	{"Run an agent", []string{"agent", "validate", "reload", "leave", "info", "monitor", "debug"}},
	{"See and change the cluster", []string{"health", "members", "join", "join-token", "force-leave", "operator", "snapshot", "event", "rtt", "takeover"}},
	{"Encrypt the cluster's traffic", []string{"secure", "encryption", "evict", "keyring", "authority", "keygen", "tls"}},
	{"Control who may do what", []string{"acl", "login", "logout"}},
	{"Use services and data", []string{"catalog", "services", "maint", "kv", "lock", "watch"}},
	{"This program", []string{"help", "version", "completion"}},
}

// overview returns the text of "lictor help".
func overview(commands map[string]cli.CommandFactory) string {
	synopses := map[string]string{"help": "Explain a command: " + program + " help kv get"}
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
	fmt.Fprintf(&b, "Usage: %s <command> [options] [arguments]\n", program)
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
	return strings.TrimRight(b.String(), "\n")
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
	asked := strings.TrimSpace(group + " " + word)
	text := fmt.Sprintf("Unknown command %q.", asked)
	feature, missing := missingCommands[asked]
	like := likeCommand(group, word, names)
	switch {
	case missing && feature != "":
		text = fmt.Sprintf("Lictor does not have Consul's command %q: it has no %s yet.", asked, feature)
	case missing:
		text = fmt.Sprintf("Lictor does not have Consul's command %q.", asked)
	case strings.HasPrefix(word, "-"):
		text = fmt.Sprintf("%q needs a subcommand before the flags.", program+" "+group)
	case otherNames[asked] != "":
		text += fmt.Sprintf(" Did you mean %q?", program+" "+otherNames[asked])
	case len(like) > 0:
		text += " Did you mean " + strings.Join(like, " or ") + "?"
	}
	return text + "\nAll commands: " + strings.TrimSpace(program+" help "+group)
}

// likeCommand suggests up to three command lines for a word that is not a command of group:
// the command of group with the most similar name or, if there is none, commands of other
// groups whose name is exactly word.
func likeCommand(group, word string, names []string) []string {
	var inGroup, elsewhere []string
	for _, name := range names {
		parent, last := "", name
		if i := strings.LastIndexByte(name, ' '); i >= 0 {
			parent, last = name[:i], name[i+1:]
		}
		if parent == group {
			inGroup = append(inGroup, last)
		}
		if last == word {
			elsewhere = append(elsewhere, fmt.Sprintf("%q", program+" "+name))
		}
	}
	if near := spelling.Nearest(word, inGroup); near != "" {
		return []string{fmt.Sprintf("%q", strings.Join(strings.Fields(program+" "+group+" "+near), " "))}
	}
	slices.Sort(elsewhere)
	return elsewhere[:min(len(elsewhere), 3)]
}

// invalidValue matches the error of package flag for a value that a flag does not accept.
var invalidValue = regexp.MustCompile(`(?s)^invalid (?:boolean )?value (".*") for (?:flag )?-([^ :]+): (.*)$`)

// explainFlag rewrites an error of package flag in plain words.
func explainFlag(fs *flag.FlagSet, err error) string {
	text := err.Error()
	if name, ok := strings.CutPrefix(text, "flag provided but not defined: -"); ok {
		var all []string
		fs.VisitAll(func(f *flag.Flag) { all = append(all, f.Name) })
		if near := spelling.Nearest(name, all); near != "" {
			return fmt.Sprintf("Unknown flag -%s. Did you mean -%s?", name, near)
		}
		return fmt.Sprintf("Unknown flag -%s.", name)
	}
	if name, ok := strings.CutPrefix(text, "flag needs an argument: -"); ok {
		kind, _ := flag.UnquoteUsage(fs.Lookup(name))
		return fmt.Sprintf("-%s needs a value: -%s=<%s>", name, name, kind)
	}
	m := invalidValue.FindStringSubmatch(text)
	if m == nil {
		return upperFirst(text)
	}
	value, name, reason := m[1], m[2], m[3]
	if secretFlags[name] {
		value = "the given value"
	}
	if g, ok := fs.Lookup(name).Value.(flag.Getter); ok {
		switch g.Get().(type) {
		case bool:
			return fmt.Sprintf("-%s takes true or false, not %s", name, value)
		case time.Duration:
			return fmt.Sprintf("-%s takes a duration such as 10s or 5m, not %s", name, value)
		case uint, uint64:
			return fmt.Sprintf("-%s takes a number, 0 or more, not %s", name, value)
		case int, int64, float64:
			return fmt.Sprintf("-%s takes a number, not %s", name, value)
		}
	}
	return fmt.Sprintf("-%s: %s", name, reason)
}

// usageLine returns the first line of the help text.
func (c *command) usageLine() string {
	return "Usage: " + strings.TrimSpace(program+" "+c.name+" [options] "+c.args)
}

// Help returns the text of -help.
func (c *command) Help() string {
	_, in := c.parser()
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n%s", c.usageLine(), indent(wrap(c.about, 76), "  "))
	b.WriteString("\n\nExample\n")
	for line := range strings.SplitSeq(cmp.Or(c.example, c.name), "\n") {
		b.WriteString("\n  $ " + program + " " + line)
	}
	own, reach := &strings.Builder{}, &strings.Builder{}
	var ignored []string // flags that are accepted but have no effect
	in.fs.VisitAll(func(f *flag.Flag) {
		if strings.HasSuffix(f.Usage, "accepted, without effect") {
			ignored = append(ignored, "-"+f.Name)
			return
		}
		out := own
		if c.reaches != 0 && isTargetFlag(f.Name) {
			out = reach
		}
		kind, text := flag.UnquoteUsage(f)
		if kind != "" {
			kind = "=<" + kind + ">"
		}
		if f.DefValue != "" && kind != "" && !slices.Contains(noDefault, f.DefValue) {
			text += " (default " + f.DefValue + ")"
		}
		fmt.Fprintf(out, "\n  -%s%s\n%s", f.Name, kind, indent(wrap(upperFirst(text), 72), "     "))
	})
	if own.Len() > 0 {
		b.WriteString("\n\nOptions\n" + own.String())
	}
	if len(ignored) > 0 {
		b.WriteString("\n\nAccepted, without effect\n\n" + indent(wrap(strings.Join(ignored, " "), 76), "  "))
	}
	if reach.Len() > 0 {
		b.WriteString("\n\nReaching the agent\n" + reach.String())
	}
	return strings.TrimRight(b.String(), "\n")
}

// noDefault are default values that help texts leave out, because they mean "not set".
var noDefault = []string{"0", "0s", "-1", ".*"}

// wrap breaks text into lines of at most width letters. It keeps the line breaks of text.
func wrap(text string, width int) string {
	var out []string
	for _, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, "  ") { // an example: keep it as it is
			out = append(out, line)
			continue
		}
		cur := ""
		for _, word := range strings.Fields(line) {
			switch {
			case cur == "":
				cur = word
			case len(cur)+1+len(word) > width:
				out = append(out, cur)
				cur = word
			default:
				cur += " " + word
			}
		}
		out = append(out, cur)
	}
	return strings.Join(out, "\n")
}

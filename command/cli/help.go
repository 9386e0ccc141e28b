package cli

import (
	"cmp"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/internal/spelling"
)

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
		return UpperFirst(text)
	}
	value, name, reason := m[1], m[2], m[3]
	if SecretFlags[name] {
		value = "the given value"
	}
	if g, ok := fs.Lookup(name).Value.(flag.Getter); ok {
		switch g.Get().(type) {
		case bool:
			return fmt.Sprintf("-%s takes true or false, not %s", name, value)
		case time.Duration:
			return fmt.Sprintf("-%s takes a duration such as 10s, 5m or 30d, not %s", name, value)
		case uint, uint64:
			return fmt.Sprintf("-%s takes a number, 0 or more, not %s", name, value)
		case int, int64, float64:
			return fmt.Sprintf("-%s takes a number, not %s", name, value)
		}
	}
	return fmt.Sprintf("-%s: %s", name, reason)
}

// usageLine returns the first line of the help text.
func (c *Command) usageLine() string {
	return "Usage: " + strings.TrimSpace(Program+" "+c.Name+" [options] "+c.Args)
}

// Help returns the text of -help.
func (c *Command) Help() string {
	_, in := c.NewInvocation()
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n%s", c.usageLine(), Indent(wrap(c.About, 76), "  "))
	b.WriteString("\n\nExample\n")
	for line := range strings.SplitSeq(cmp.Or(c.Example, c.Name), "\n") {
		b.WriteString("\n  $ " + Program + " " + line)
	}
	// The flags are listed in three sections: the command's own, those without effect, and those that say how to reach the
	// agent.
	ownFlags, connectionFlags := &strings.Builder{}, &strings.Builder{}
	var ignored []string // flags that are accepted but have no effect
	in.Flags.VisitAll(func(f *flag.Flag) {
		if strings.HasSuffix(f.Usage, "accepted, without effect") {
			ignored = append(ignored, "-"+f.Name)
			return
		}
		out := ownFlags
		if c.Reaches != 0 && isTargetFlag(f.Name) {
			out = connectionFlags
		}
		kind, text := flag.UnquoteUsage(f)
		if kind != "" {
			kind = "=<" + kind + ">"
		}
		if f.DefValue != "" && kind != "" && !slices.Contains(noDefault, f.DefValue) {
			text += " (default " + f.DefValue + ")"
		}
		fmt.Fprintf(out, "\n  -%s%s\n%s", f.Name, kind, Indent(wrap(UpperFirst(text), 72), "     "))
	})
	if ownFlags.Len() > 0 {
		b.WriteString("\n\nOptions\n" + ownFlags.String())
	}
	if len(ignored) > 0 {
		b.WriteString("\n\nAccepted, without effect\n\n" + Indent(wrap(strings.Join(ignored, " "), 76), "  "))
	}
	if connectionFlags.Len() > 0 {
		b.WriteString("\n\nReaching the agent\n" + connectionFlags.String())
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

package cli

import (
	"cmp"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/internal/text/spelling"
)

// invalidValue matches the error of package flag for a value that a flag does not accept.
var invalidValue = regexp.MustCompile(`(?s)^invalid (?:boolean )?value (".*") for (?:flag )?-([^ :]+): (.*)$`)

// missingFlags maps the prefixes of Consul's flags that Lictor refuses to the feature that it lacks. A command that ignored these
// flags would do something else than the user expects.
var missingFlags = map[string]string{
	"aws-": "aws-iam auth method", "namespace-rule-": "namespaces",
	"from-token": "API for legacy tokens", "upgrade-legacy": "API for legacy tokens",
}

// explainFlag rewrites an error of package flag in plain words.
func explainFlag(fs *flag.FlagSet, err error) string {
	text := err.Error()
	if name, ok := strings.CutPrefix(text, "flag provided but not defined: -"); ok {
		for prefix, feature := range missingFlags {
			if strings.HasPrefix(name, prefix) {
				return fmt.Sprintf("Lictor does not support Consul's -%s flag: it has no %s.", name, feature)
			}
		}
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
	var usual, other, ignored []string
	for _, name := range c.UsualFlags {
		usual = append(usual, flagHelp(in.Flags.Lookup(name)))
	}
	in.Flags.VisitAll(func(f *flag.Flag) {
		isInTopic := c.Reaches != 0 && isTargetFlag(f.Name)
		switch {
		case strings.HasSuffix(f.Usage, "accepted, without effect"):
			ignored = append(ignored, "-"+f.Name)
		case !isInTopic && !slices.Contains(c.UsualFlags, f.Name):
			other = append(other, flagHelp(f))
		}
	})
	b.WriteString(section("Common options", strings.Join(usual, "\n")))
	b.WriteString(section("Details", wrap(c.Details, 76)))
	b.WriteString(section("Options", strings.Join(other, "\n")))
	b.WriteString(section("Accepted, without effect", wrap(strings.Join(ignored, " "), 76)))
	if c.Reaches != 0 {
		addresses := "-http-addr"
		if c.Reaches == AnAgent {
			addresses += ", -rpc-addr"
		}
		fmt.Fprintf(&b, "\n\nFor %s, -token and TLS, see: %s help %s", addresses, Program, ConnectionTopic)
	}
	return b.String()
}

// ConnectionTopic is the argument of "lictor help" that prints ConnectionHelp.
const ConnectionTopic = "connection"

// ConnectionHelp explains the flags that say how to reach an agent.
func ConnectionHelp() string {
	fs := flag.NewFlagSet(ConnectionTopic, flag.ContinueOnError)
	new(TargetFlags).registerAgent(fs)
	var forHTTP, forRPC []string
	fs.VisitAll(func(f *flag.Flag) {
		if isForHTTP := TargetFlagNames[f.Name]; isForHTTP {
			forHTTP = append(forHTTP, flagHelp(f))
		} else {
			forRPC = append(forRPC, flagHelp(f))
		}
	})
	const about = "Most commands use the agent's HTTP API. Commands whose help mentions -rpc-addr use the local RPC by " +
		"default, and switch to the HTTP API if you pass an HTTP API flag or set the HTTP address in an environment variable. " +
		"You can also use a token with -rpc-addr.\n\n" +
		"If you set no address, these commands also use the HTTP API when the local RPC is down or belongs to a different " +
		"agent than 127.0.0.1:8500. If only LICTOR_RPC_ADDR is set, the other commands use that agent's HTTP API. If that " +
		"agent is down, they fall back to 127.0.0.1:8500, but commands that change a single agent fail instead. An HTTP " +
		"address can end in a path if a proxy serves the API there.\n\n" +
		"Flags override environment variables, and LICTOR_ variables override CONSUL_ variables. Otherwise a token file " +
		"overrides a token, and a CA file overrides a CA folder. An empty flag is ignored: to send an anonymous request, use " +
		"-token=anonymous. An empty token file is ignored if a variable names it, and is an error if a flag does. Files can " +
		"be pipes. Child processes of lock and watch inherit the variables, but not the flags.\n\n" +
		"LICTOR_HTTP_SSL=true selects HTTPS, unless -http-addr begins with http://. LICTOR_HTTP_SSL_VERIFY=false accepts any " +
		"certificate, unless a flag specifies a CA. Both also accept yes, no, on and off."
	return strings.TrimSpace(section("Connecting to the agent", wrap(about, 76)) +
		section("The HTTP API", strings.Join(forHTTP, "\n")) + section("The local RPC", strings.Join(forRPC, "\n")))
}

// section returns a part of a help text, or "" if it has no body.
func section(title, body string) string {
	if body == "" {
		return ""
	}
	return "\n\n" + title + "\n\n" + Indent(body, "  ")
}

// flagHelp returns the name of a flag and, below it, its explanation.
func flagHelp(f *flag.Flag) string {
	kind, text := flag.UnquoteUsage(f)
	if kind != "" {
		kind = "=<" + kind + ">"
	}
	if f.DefValue != "" && kind != "" && !slices.Contains(noDefault, f.DefValue) {
		text += " (default " + f.DefValue + ")"
	}
	return fmt.Sprintf("-%s%s\n%s", f.Name, kind, Indent(wrap(UpperFirst(text), 72), "   "))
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

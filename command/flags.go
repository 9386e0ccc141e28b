package command

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// list is a flag that may be given several times.
type list []string

func (l *list) String() string     { return strings.Join(*l, ",") }
func (l *list) Set(v string) error { *l = append(*l, v); return nil }

// pairs is a flag that takes key=value and may be given several times.
type pairs map[string]string

func (p *pairs) String() string { return "" }

func (p *pairs) Set(text string) error {
	k, v, ok := strings.Cut(text, "=")
	if !ok || k == "" {
		return fmt.Errorf("%q is not key=value", text)
	}
	if *p == nil {
		*p = pairs{}
	}
	(*p)[k] = v
	return nil
}

// destination is a flag with the file or folder that a command writes to. Without the flag, the command writes
// somewhere else, such as to its output. An empty value must not mean the same: a script may have an unset variable.
type destination string

func (d *destination) String() string { return string(*d) }

func (d *destination) Set(path string) error {
	if path == "" {
		return errors.New("the name is empty. Does it come from a variable that is not set?")
	}
	*d = destination(path)
	return nil
}

// joinPairs returns m as one line, sorted by key.
func joinPairs(m map[string]string, separator string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, k+"="+m[k])
	}
	return strings.Join(out, separator)
}

// formatFlag registers the flag -format. Run checks its value.
func formatFlag(fs *flag.FlagSet) *string {
	return fs.String("format", "pretty", "Output `format`: pretty or json.")
}

func knownFormat(format string) bool { return format == "pretty" || format == "json" }

// setIfGiven changes a field only if its flag was on the command line.
func setIfGiven[T any](in *invocation, name string, field *T, value T) {
	if in.given(name) {
		*field = value
	}
}

// enterpriseFlags registers flags of Consul Enterprise. They have no effect, but scripts give
// them. Help texts recognize them by the end of their usage.
func enterpriseFlags(fs *flag.FlagSet) {
	fs.String("namespace", "", "any `name`; accepted, without effect")
	fs.String("partition", "", "any `name`; accepted, without effect")
}

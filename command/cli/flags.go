package cli

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lictor/agent/config"
)

// duration is a flag for a length of time. Unlike that of package flag, it accepts days.
type duration time.Duration

func (d *duration) String() string { return time.Duration(*d).String() }
func (d *duration) Get() any       { return time.Duration(*d) }

func (d *duration) Set(text string) error {
	parsed, err := config.ParseFlagDuration(text)
	*d = duration(parsed)
	return err
}

// DurationVar is like FlagSet.DurationVar, with days.
func DurationVar(fs *flag.FlagSet, p *time.Duration, name string, value time.Duration, usage string) {
	*p = value
	fs.Var((*duration)(p), name, usage)
}

// DurationFlag is like FlagSet.Duration, with days.
func DurationFlag(fs *flag.FlagSet, name string, value time.Duration, usage string) *time.Duration {
	DurationVar(fs, &value, name, value, usage)
	return &value
}

// ListFlag is a flag that may be given several times.
type ListFlag []string

func (l *ListFlag) String() string     { return strings.Join(*l, ",") }
func (l *ListFlag) Set(v string) error { *l = append(*l, v); return nil }

// PairsFlag is a flag that takes key=value and may be given several times.
type PairsFlag map[string]string

func (p *PairsFlag) String() string { return "" }

func (p *PairsFlag) Set(text string) error {
	k, v, ok := strings.Cut(text, "=")
	if !ok || k == "" {
		return fmt.Errorf("%q is not key=value", text)
	}
	if *p == nil {
		*p = PairsFlag{}
	}
	(*p)[k] = v
	return nil
}

// DestinationFlag is a flag with the file or folder that a command writes to. Without the flag, the command writes somewhere
// else, such as to standard output. An empty value is an error, and not the same as no flag: it may come from an unset
// variable in a script.
type DestinationFlag string

func (d *DestinationFlag) String() string { return string(*d) }

func (d *DestinationFlag) Set(path string) error {
	if path == "" {
		return errors.New("the name is empty. Does it come from a variable that is not set?")
	}
	*d = DestinationFlag(path)
	return nil
}

// JoinPairs returns m as one line, sorted by key.
func JoinPairs(m map[string]string, separator string) string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, k+"="+m[k])
	}
	return strings.Join(out, separator)
}

// FormatFlag registers the flag -format. Run checks its value.
func FormatFlag(fs *flag.FlagSet) *string {
	return fs.String("format", "pretty", "Output `format`: pretty or json.")
}

// KnownFormat reports whether format is a valid value of -format.
func KnownFormat(format string) bool { return format == "pretty" || format == "json" }

// SetIfGiven changes a field only if its flag was on the command line.
func SetIfGiven[T any](in *Invocation, name string, field *T, value T) {
	if in.Given(name) {
		*field = value
	}
}

// EnterpriseFlags registers flags of Consul Enterprise. The flags have no effect, but scripts pass them. Help recognizes
// such flags by the end of their usage text.
func EnterpriseFlags(fs *flag.FlagSet) {
	fs.String("namespace", "", "any `name`; accepted, without effect")
	fs.String("partition", "", "any `name`; accepted, without effect")
}

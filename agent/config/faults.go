package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// An agent that does not start is an outage, so most mistakes in its files are only faults. For a fault, the agent logs
// an error and runs without the setting or the definition. The validate command reports faults as errors.
//
// A mistake prevents the start only if running would lose something: a protection that the user relies on, data, or the
// identity that other agents know. Such keys are "essential". schemaTable marks them with P (protecting) or V (vital).

// fault is a mistake in the configuration that does not prevent the start.
type fault struct {
	mistake error
	// fallback says what a starting agent does instead, such as "runs without it". If it is "", the mistake's text says that.
	fallback string
}

// The fallbacks of several faults.
const (
	runsWithout   = "runs without it"
	usesDefault   = "uses the default"
	keepsCritical = "keeps the check critical"
)

// String returns the text for the log of a starting agent: the mistake and the fallback. A reload and the registration of service
// files use no fallback, but fail. So they report f.mistake, and do not call String.
func (f fault) String() string {
	if f.fallback == "" {
		return f.mistake.Error()
	}
	return f.mistake.Error() + "; the agent " + f.fallback
}

func faultTexts(faults []fault) (texts []string) {
	for _, f := range faults {
		texts = append(texts, f.String())
	}
	return texts
}

// problems collects errors, faults and warnings. They must not contain the value of a secret.
type problems struct {
	errs             []error
	faults           []fault
	faultsAreErrors  bool // the validate command reads the files
	forRegistration  bool // a command reads definitions to register them: unknown keys are errors
	warnings         []string
	unprotected      []string         // see Config.Unprotected
	reported         map[string]bool  // the topics that warnOnce and errorOnce have reported
	sourceUnreadable bool             // a source could not be read, so other keys may seem to be missing
	outdated         []string         // see Config.Outdated
	emptySources     []string         // the sources that contain nothing
	guesses          map[string]guess // cache for unknownKey, by parent object and key
	unknown          []unknown        // keys that judgeUnknown judges when all sources are read
	strays           []stray          // keys that judgeStrays judges when all sources are read
	auditErrs        []error          // mistakes that do not matter if the audit log is turned off; see judgeAudit
}

// cannotRead adds an error about a source that could not be read.
func (p *problems) cannotRead(format string, args ...any) {
	p.sourceUnreadable = true
	p.errorf(format, args...)
}

func (p *problems) errorf(format string, args ...any) {
	p.errs = append(p.errs, fmt.Errorf(format, args...))
}

func (p *problems) warnf(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, args...))
}

// unprotectedf adds a warning about a protection that has no effect until another key is set. The agent starts, because
// Consul gives the settings the same meaning. The validate command fails, unless it checks only a part of the files.
func (p *problems) unprotectedf(format string, args ...any) {
	p.warnf(format, args...)
	p.unprotected = append(p.unprotected, fmt.Sprintf(format, args...))
}

// warnOnce adds a warning, but only one for each topic.
func (p *problems) warnOnce(topic, format string, args ...any) {
	if p.markReported("warning " + topic) {
		p.warnf(format, args...)
	}
}

// errorOnce adds an error, but only one for each topic.
func (p *problems) errorOnce(topic, format string, args ...any) {
	if p.markReported("error " + topic) {
		p.errorf(format, args...)
	}
}

// markReported records topic, and reports whether this is the first call with that topic.
func (p *problems) markReported(topic string) bool {
	if p.reported == nil {
		p.reported = map[string]bool{}
	}
	seen := p.reported[topic]
	p.reported[topic] = true
	return !seen
}

// isBelow reports whether path is one of keys, or in one of them.
func isBelow(path string, keys []string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return path == key || strings.HasPrefix(path, key+".") })
}

// faultf adds a fault. format and args describe the mistake.
func (p *problems) faultf(fallback, format string, args ...any) {
	p.faults = append(p.faults, fault{fmt.Errorf(format, args...), fallback})
}

// err returns all errors, and the faults if they count as errors.
func (p *problems) err() error {
	all := slices.Clip(p.errs)
	if p.faultsAreErrors {
		for _, f := range p.faults {
			all = append(all, errors.New(f.String()))
		}
	}
	return errors.Join(all...)
}

// invalidValuef reports an invalid value of the key f. That is an error if f is essential, and otherwise a fault.
func (p *problems) invalidValuef(f *field, format string, args ...any) {
	if f.isEssential() {
		p.errorf(format, args...)
	} else {
		p.faultf(usesDefault, format, args...)
	}
}

// outOfRangef reports a number that is too large, or a negative duration. That is an error if f is vital or only Lictor has it, and
// otherwise a fault. A fault is enough even for a protecting key: Consul reads such a value as "no limit", and the default is
// stricter than that.
func (p *problems) outOfRangef(f *field, format string, args ...any) {
	if f.vital || f.lictorOnly {
		p.errorf(format, args...)
	} else {
		p.faultf(usesDefault, format, args...)
	}
}

// invalidItemf reports an invalid item of the list or map f. That is an error if f is essential, and otherwise a fault.
func (p *problems) invalidItemf(f *field, format string, args ...any) {
	if f.isEssential() {
		p.errorf(format, args...)
	} else {
		p.faultf(runsWithout, format, args...)
	}
}

// demoteToFaults turns the errors p.errs[first:], which are all about one definition, into faults: the agent runs without
// that definition. It reports whether there were any such errors.
func (p *problems) demoteToFaults(first int) bool {
	errs := slices.Clone(p.errs[first:])
	p.errs = p.errs[:first]
	for _, err := range errs {
		p.faultf("runs without this definition", "%w", err)
	}
	return len(errs) > 0
}

// keepCritical turns the errors p.errs[first:] into faults of the health check n. The check stays registered as critical,
// because its service would look healthy without the check.
func (p *problems) keepCritical(n *treeNode, first int) {
	for _, err := range p.errs[first:] {
		p.faultf(keepsCritical, "%w", err)
		n.fault = cmp.Or(n.fault, withoutPlace(err.Error()))
	}
	p.errs = p.errs[:first]
}

// faultAndReset adds a fault about the value of key, and puts the default in its place.
func (b *builder) faultAndReset(key, format string, args ...any) {
	at, fallback := b.keyAt(key), runsWithout
	if def := b.defaults.get(key); def != nil {
		fallback = "uses " + def.text()
		b.tree.put(key, clone(def))
	} else {
		b.tree.drop(key)
	}
	b.faultf(fallback, "%s %s", at, fmt.Sprintf(format, args...))
}

// filterItems calls accept for each item of the list at key. If accept returns an error, filterItems adds a fault, and removes
// the item from the list.
func (b *builder) filterItems(key string, accept func(item *treeNode) error) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	var valid []*treeNode
	for i, item := range n.list {
		if err := accept(item); err != nil {
			b.faultf(runsWithout, "%s: %w", n.itemAt(key, i), err)
		} else {
			valid = append(valid, item)
		}
	}
	n.list = valid
}

// itemAt is like builder.keyAt, for item i of the list at key. Messages name an item by its index, not by its text,
// because a user may have written a secret where an address belongs.
func (n *treeNode) itemAt(key string, i int) string {
	return fmt.Sprintf("%s: key \"%s[%d]\"", n.list[i].place, key, n.list[i].index)
}

// filterPairs is like filterItems, for the pairs of the map at key.
func (b *builder) filterPairs(key string, accept func(name, value string) error) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	for _, name := range n.keys {
		if err := accept(name, n.obj[name].str); err != nil {
			b.faultf(runsWithout, "%s: %w", b.keyAt(key), err)
			n.remove(name)
		}
	}
}

// newFaults returns an error if c has faults that old does not have. A reload refuses new faults, because the running
// agent can keep its previous settings.
func (c *Config) newFaults(old *Config) error {
	text := func(f fault) string { return withoutPlace(f.mistake.Error()) } // the line may have moved
	known := map[string]bool{}
	for _, f := range old.faults {
		known[text(f)] = true
	}
	var added []error
	for _, f := range c.faults {
		if !known[text(f)] {
			added = append(added, f.mistake)
		}
	}
	return errors.Join(added...)
}

// withoutPlace returns a message without the file and the line with which it begins.
func withoutPlace(message string) string {
	_, text, _ := strings.Cut(message, ": ")
	return text
}

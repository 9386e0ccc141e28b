package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// mistake is something wrong in the configuration. Its text must not contain the value of a secret.
type mistake struct {
	err error
	consequence
}

// String returns the text for the log of a starting agent: the mistake and the fallback. A reload and the registration of service
// files use no fallback, but fail. So they report m.err, and do not call String.
func (m mistake) String() string {
	if m.fallback == "" {
		return m.err.Error()
	}
	return m.err.Error() + "; the agent " + m.fallback
}

// mistakes are in the order in which they were found.
type mistakes []mistake

func (all mistakes) with(s severity) mistakes {
	var found mistakes
	for _, m := range all {
		if m.severity == s {
			found = append(found, m)
		}
	}
	return found
}

func (all mistakes) texts(s severity) (texts []string) {
	for _, m := range all.with(s) {
		texts = append(texts, m.String())
	}
	return texts
}

// joined returns the mistakes of one severity as an error without the fallbacks, or nil.
func (all mistakes) joined(s severity) error {
	var errs []error
	for _, m := range all.with(s) {
		errs = append(errs, m.err)
	}
	return errors.Join(errs...)
}

// causeOf returns the first mistake that has this fallback, or nil.
func (all mistakes) causeOf(fallback string) error {
	for _, m := range all {
		if m.fallback == fallback {
			return m.err
		}
	}
	return nil
}

// problems collects the mistakes in a configuration.
type problems struct {
	found            mistakes
	faultsAreErrors  bool            // the validate command reads the files
	forRegistration  bool            // a command reads definitions to register them: unknown keys are errors
	unprotected      []string        // see Config.Unprotected
	changes          []foundChange   // see Config.ChangesFrom
	reported         map[string]bool // the topics that markReported has seen
	sourceUnreadable bool            // a source could not be read, so other keys may seem to be missing
	outdated         []string        // see Config.Outdated
	emptySources     []string        // the sources that contain nothing
	unknown          []unknown       // keys that judgeUnknown judges when all sources are read
	strays           []stray         // keys that judgeStrays judges when all sources are read
}

// report adds a mistake at the key f, and returns the consequence that the table severities gives it.
func (p *problems) report(kind mistakeKind, f *field, format string, args ...any) consequence {
	c := kind.consequenceAt(f)
	p.add(c, format, args...)
	return c
}

// reportOnce is like report, but adds only one mistake for each topic.
func (p *problems) reportOnce(topic string, kind mistakeKind, f *field, format string, args ...any) {
	if p.markReported(topic) {
		p.report(kind, f, format, args...)
	}
}

func (p *problems) add(c consequence, format string, args ...any) {
	p.found = append(p.found, mistake{fmt.Errorf(format, args...), c})
}

// judge decides what depends on other settings. user has the settings of all sources.
func (p *problems) judge(user *treeNode) {
	p.judgeUnknown(user)
	for i, m := range p.found {
		if m.needsAudit && isTurnedOff(schema().lookup("audit"), user) {
			p.found[i] = mistake{fmt.Errorf("%w (the audit log is off)", m.err), consequence{severity: warning}}
		}
	}
	if len(p.found.with(fatal)) == 0 { // such a mistake may be about the same key as a stray
		p.judgeStrays(user)
	}
}

// cannotRead adds an error about a source that could not be read.
func (p *problems) cannotRead(format string, args ...any) {
	p.sourceUnreadable = true
	p.errorf(format, args...)
}

func (p *problems) errorf(format string, args ...any) {
	p.add(consequence{severity: fatal}, format, args...)
}

func (p *problems) warnf(format string, args ...any) {
	p.add(consequence{severity: warning}, format, args...)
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
	p.add(faultThat(fallback), format, args...)
}

// err returns all errors, and the faults if they count as errors.
func (p *problems) err() error {
	all := []error{p.found.joined(fatal)}
	if p.faultsAreErrors {
		for _, text := range p.found.texts(fault) {
			all = append(all, errors.New(text))
		}
	}
	return errors.Join(all...)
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
	wrong := 0
	for i, item := range n.list() {
		if err := accept(item); err == nil {
			valid = append(valid, item)
		} else if wrong++; wrong <= maxWrongItems {
			b.faultf(runsWithout, "%s: %w", n.itemAt(key, i), err)
		}
	}
	b.faultOfFurtherItems(key, wrong)
	n.edit().list = valid
}

// faultOfFurtherItems adds one fault for the wrong items at key that got none of their own.
func (b *builder) faultOfFurtherItems(key string, wrong int) {
	if wrong > maxWrongItems {
		b.faultf(runsWithout, "%s has more values that are invalid: %d", b.keyAt(key), wrong-maxWrongItems)
	}
}

// itemAt is like builder.keyAt, for item i of the list at key. Messages name an item by its index, not by its text,
// because a user may have written a secret where an address belongs.
func (n *treeNode) itemAt(key string, i int) string {
	return fmt.Sprintf("%s: key \"%s[%d]\"", n.list()[i].place, key, n.list()[i].index)
}

// filterPairs is like filterItems, for the pairs of the map at key.
func (b *builder) filterPairs(key string, accept func(name, value string) error) {
	n := b.tree.get(key)
	if n == nil {
		return
	}
	wrong := 0
	n.removeIf(func(name string) bool {
		err := accept(name, n.at(name).str)
		if err == nil {
			return false
		}
		if wrong++; wrong <= maxWrongItems {
			b.faultf(runsWithout, "%s: %w", b.keyAt(key), err)
		}
		return true
	})
	b.faultOfFurtherItems(key, wrong)
}

// newFaults returns an error if c has faults that old does not have. A reload refuses new faults, because the running
// agent can keep its previous settings.
func (c *Config) newFaults(old *Config) error {
	text := func(f mistake) string { return withoutPlace(f.err.Error()) } // the line may have moved
	known := map[string]bool{}
	for _, f := range old.faults {
		known[text(f)] = true
	}
	var added []error
	for _, f := range c.faults {
		if !known[text(f)] {
			added = append(added, f.err)
		}
	}
	return errors.Join(added...)
}

// withoutPlace returns a message without the file and the line with which it begins.
func withoutPlace(message string) string {
	_, text, _ := strings.Cut(message, ": ")
	return text
}

// An agent that does not start is an outage. So a mistake is fatal only if running would lose something: a protection that the user
// relies on, data, or the identity that other agents know. Such keys are "essential". schemaTable marks them with P or V.
//
// The code that compares a source with the schema says only which kind of mistake it has found, and at which key. The table
// severities decides what follows.

type severity int

const (
	fatal   severity = iota // the agent does not start
	fault                   // the agent starts with a fallback; the validate command fails, and a reload refuses a new fault
	warning                 // nothing fails
)

// Fallbacks say what a starting agent does about a fault.
const (
	runsWithout     = "runs without it"
	usesDefault     = "uses the default"
	readsAsMeant    = "reads it as that key"
	keepsCritical   = "keeps the check critical" // without the check, its service would look healthy
	dropsDefinition = "runs without this definition"
)

// mistakeKind says what is wrong with a key, or with the type of its value.
type mistakeKind int

const (
	malformed   mistakeKind = iota // a block or a value that cannot be read in any way
	wrongType                      // of the whole value
	wrongItem                      // the type of an item in a list or a map
	convertible                    // "8500" for 8500
	outOfRange                     // a number that is too large, or a negative duration

	ignoredKey   // not implemented, removed from Consul, or perhaps of a later release
	replacedKey  // another key does what this one asks for
	misspeltKey  // certainly a typo of a key in the same block
	misplacedKey // certainly a key of a block above or below
	forbiddenKey // unknown, in a place where it cannot be of a later release

	repeatedValue // a single value is replaced in the same file, as a later file would replace it
	repeatedBlock // a list or an object is replaced in the same file

	lostProtection         // a security setting would have no effect
	questionableProtection // the same, but the user may want that
)

// consequence is what follows from a mistake.
type consequence struct {
	severity severity
	fallback string // of a fault; "" if the text of the mistake says it
	// needsAudit is set if the mistake is only a warning while the audit log is turned off.
	needsAudit bool
}

// unusable are the kinds that leave a key without a usable value.
var unusable = []mistakeKind{malformed, wrongType, wrongItem, outOfRange, misspeltKey, misplacedKey, forbiddenKey}

// severities gives each mistake its consequence. The first row that has the kind, and whose condition holds for the key, applies.
var severities = []struct {
	kinds []mistakeKind
	where func(*field) bool
	consequence
}{
	{[]mistakeKind{lostProtection}, anywhere, consequence{severity: fatal}},
	{[]mistakeKind{ignoredKey, repeatedValue, questionableProtection}, anywhere, consequence{severity: warning}},
	{[]mistakeKind{convertible}, anywhere, faultThat("reads it as one")},
	{[]mistakeKind{replacedKey, repeatedBlock}, anywhere, faultThat(runsWithout)},

	// A definition harms only itself, and one wrong letter does not remove a service from the catalog.
	{[]mistakeKind{misspeltKey}, (*field).inService, faultThat(readsAsMeant)},
	{[]mistakeKind{misplacedKey}, (*field).inService, faultThat(runsWithout)},
	{[]mistakeKind{wrongType}, (*field).isDefinition, faultThat(runsWithout)},
	{unusable, (*field).inCheck, faultThat(keepsCritical)},
	{unusable, (*field).inDefinition, faultThat(dropsDefinition)},

	// Settings.
	{[]mistakeKind{wrongType}, isDispensable, faultThat(usesDefault)},
	{[]mistakeKind{wrongItem}, isDispensable, faultThat(runsWithout)},
	{[]mistakeKind{outOfRange}, defaultIsSafe, faultThat(usesDefault)},
	{unusable, (*field).inAuditSink, consequence{severity: fatal, needsAudit: true}},
	{unusable, anywhere, consequence{severity: fatal}},
}

// consequenceAt returns what follows from a mistake of this kind at the key f.
func (k mistakeKind) consequenceAt(f *field) consequence {
	for _, row := range severities {
		if slices.Contains(row.kinds, k) && row.where(f) {
			return row.consequence
		}
	}
	return consequence{severity: fatal}
}

func faultThat(fallback string) consequence { return consequence{severity: fault, fallback: fallback} }

// anywhere also holds for nil, which stands for a key in a free-form block.
func anywhere(*field) bool { return true }

func isDispensable(f *field) bool { return !f.isEssential() }

// defaultIsSafe reports whether the default may replace a value that is out of range. That holds even for a protecting key of Consul:
// Consul reads such a value as "no limit", and the default is stricter.
func defaultIsSafe(f *field) bool { return !f.vital && !f.lictorOnly }

package config

import "slices"

// An agent that does not start is an outage. So a mistake is fatal only if running would lose something: a protection that the user
// relies on, data, or the identity that other agents know. Such keys are "essential". schemaTable marks them with P or V.
//
// The code that compares a source with the schema says only which kind of mistake it has found, and at which key. The table in this
// file decides what follows.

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

// Package report makes the document of "lictor encryption report": an inventory of the channels, keys and certificates
// of a cluster, with the results of its tests, for a reader who does not know Lictor.
//
// Make asks for the facts and returns a Report, which can be written as JSON, Markdown or HTML. A fact is either tested
// (package proof) or stated by the member that it is about, and the report says which. What is neither is unknown, and
// never counts as good. All texts in a Report are plain text that members may have chosen: the writers escape them.
package report

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/version"
)

// format marks the JSON of a report: a fixed prefix, and a version number. Fields may be added without a new number.
const (
	formatPrefix = "lictor-encryption-report/"
	format       = formatPrefix + "1"
)

// Report says how a cluster encrypts at one moment. It has no secrets. Members are named NODE.DATACENTER.
type Report struct {
	Format          string
	Time            time.Time
	From            string // the agent that was asked; "" if unknown
	Program, Module string // the program that made the report, and its cryptographic module
	Result          Result // Strict, NotStrict or NotProven
	Summary         []string
	Changes         *Changes `json:",omitempty"`
	Datacenters     []Datacenter
	Findings        []Finding // why members are not strict, or not proven to be
	Warnings        []Finding
	Plaintext       []Finding
	NotTested       []Finding
	Channels        []Channel
	Keys            []Key
	Certificates    []Certificate
	Members         []Member
}

// Result is the conclusion about a member or a cluster.
type Result string

// The results. Only a member can be Down.
const (
	NotStrict Result = "not strict"
	NotProven Result = "not proven"
	Down      Result = "down"
	Strict    Result = "strict"
)

// results has the worst first.
var results = []Result{NotStrict, NotProven, Down, Strict}

// Datacenter is one datacenter of the cluster.
type Datacenter struct {
	Name             string
	ClusterID        string // "" if no server has stated it
	Answered         bool   // otherwise its client agents are missing from the report
	Servers, Clients int
	TestedFrom       string // "" if its members were not tested
}

// Finding is a sentence about some members, or about the cluster if it names none.
type Finding struct {
	Text    string
	Members []string `json:",omitempty"`
}

// Source gives the facts for a report.
type Source struct {
	From   string // the agent that is asked, as NODE.DATACENTER; "" if unknown
	Status *wire.EncryptionStatus
	// Verify makes a server of the datacenter dc test its members. If dc is "", the agent that is asked tests its own datacenter.
	Verify func(dc string) (*proof.Report, error)
}

// Make tests each datacenter, and returns the report. If a test cannot be run, the report says so and why.
func Make(s Source, now time.Time) *Report {
	r := &Report{
		Format: format, Time: now.UTC().Truncate(time.Second), From: s.From, Program: "Lictor " + version.String(),
		Module: version.Crypto().String(),
	}
	r.listDatacenters(s.Status.Rows)
	proofs := r.test(s.Verify)
	agents := collectAgents(s.Status.Rows, proofs)
	for _, a := range agents {
		r.addMember(a)
	}
	r.listChannels(agents)
	r.listPlaintext()
	r.listKeys(agents)
	r.listCertificates(agents)
	r.addVerdict(&s.Status.Verdict, agents)
	r.Findings, r.Warnings = mergeFindings(r.Findings), mergeFindings(r.Warnings)
	r.Plaintext, r.NotTested = mergeFindings(r.Plaintext), mergeFindings(r.NotTested)
	r.conclude(&s.Status.Verdict, proofs)
	return r
}

// JSON returns the report for programs, and for Parse.
func (r *Report) JSON() ([]byte, error) {
	b, err := json.MarshalIndent(r, "", "  ")
	return append(b, '\n'), err
}

// datacenter returns the entry of a datacenter, which it adds if there is none.
func (r *Report) datacenter(name string) *Datacenter {
	i, found := slices.BinarySearchFunc(r.Datacenters, name, func(d Datacenter, name string) int { return strings.Compare(d.Name, name) })
	if !found {
		r.Datacenters = slices.Insert(r.Datacenters, i, Datacenter{Name: name})
	}
	return &r.Datacenters[i]
}

func (r *Report) listDatacenters(rows []wire.EncryptionRow) {
	for _, row := range rows {
		switch {
		case row.Node == "" && row.Datacenter == "":
			addFinding(&r.NotTested, "It is unknown whether there are other datacenters: "+row.Note, "")
		case row.Node == "":
			r.datacenter(row.Datacenter)
			addFinding(&r.NotTested, "The client agents of datacenter "+row.Datacenter+" are missing from this report: "+row.Note, "")
		case row.Source != wire.EncryptionUnreachable:
			r.datacenter(row.Datacenter).Answered = true
		}
	}
}

// test returns the proofs of all datacenters that could be tested.
func (r *Report) test(verify func(dc string) (*proof.Report, error)) (proofs []*proof.Report) {
	keep := func(p *proof.Report) {
		proofs = append(proofs, p)
		r.datacenter(p.Datacenter).TestedFrom = p.Node + "." + p.Datacenter
	}
	// First the agent that was asked tests its own datacenter. If that fails, the loop below lets a server try, and reports its error.
	if p, err := verify(""); err == nil {
		keep(p)
		r.From = p.Node + "." + p.Datacenter
	}
	for _, d := range slices.Clone(r.Datacenters) {
		if d.TestedFrom != "" || !d.Answered {
			continue
		}
		p, err := verify(d.Name)
		switch {
		case err != nil:
			why, _, _ := strings.Cut(err.Error(), "\n") // the rest is advice for the command line
			addFinding(&r.NotTested, "The tests could not be run in datacenter "+d.Name+": "+why, "")
		case p.Datacenter != d.Name:
			addFinding(&r.NotTested, "The tests could not be run in datacenter "+d.Name+": "+
				"the agent that was asked is too old to pass the request on", "")
		default:
			keep(p)
		}
	}
	return proofs
}

// addVerdict adds the damage and the warnings of the verdict, which result from comparing all members.
func (r *Report) addVerdict(v *wire.EncryptionVerdict, agents []*agent) {
	add := func(findings *[]Finding, list []wire.EncryptionFinding, prefix string) {
		for _, f := range list {
			name := f.Node + "." + f.Datacenter
			if rest, found := strings.CutPrefix(f.Why, "rpc "); found {
				f.Why = "RPC " + rest
			}
			// A finding is about a member, or is the "and N more" that ends a shortened list, or is about a datacenter.
			if i := slices.IndexFunc(agents, func(a *agent) bool { return a.name == name }); i >= 0 {
				addFinding(findings, capital(prefix+agents[i].withoutAddress(f.Why)), name)
			} else if more, shortened := strings.CutPrefix(f.Why, "and "); shortened {
				addFinding(findings, "This list is shortened. There are "+more+", and other members may be affected too", "")
			} else {
				addFinding(findings, capital(prefix+encryption.FindingText(f)), "")
			}
		}
	}
	add(&r.Findings, v.Damage, "traffic fails: ")
	add(&r.Warnings, v.Warnings, "")
}

// conclude sets the result and the summary. The result is never better than that of the status, or of any proof.
func (r *Report) conclude(v *wire.EncryptionVerdict, proofs []*proof.Report) {
	statusAndProofsStrict := v.Strict && !slices.ContainsFunc(proofs, func(p *proof.Report) bool { return !p.Strict })
	namesByResult := map[Result][]string{}
	for _, m := range r.Members {
		namesByResult[m.Result] = append(namesByResult[m.Result], m.Name)
	}
	say := func(format string, args ...any) { r.Summary = append(r.Summary, fmt.Sprintf(format, args...)) }
	// countPhrase begins a sentence about the members with a result: "All 5 members are", or "1 of 5 members is".
	countPhrase := func(result Result) string {
		if n := len(r.Members); n > 1 && len(namesByResult[result]) == n {
			return "All " + plural.Count(n, "member") + " are"
		}
		count := len(namesByResult[result])
		return fmt.Sprintf("%d of %s %s", count, plural.Count(len(r.Members), "member"), plural.Pick(count, "is", "are"))
	}
	allStrict := len(r.Members) > 0 && len(namesByResult[Strict]) >= len(r.Members)
	allTested := !slices.ContainsFunc(r.Datacenters, func(d Datacenter) bool { return d.TestedFrom == "" })
	switch {
	case len(namesByResult[NotStrict]) > 0:
		r.Result = NotStrict
		say("%s not strict%s.", countPhrase(NotStrict), r.nameSuffix(namesByResult[NotStrict]))
	case !statusAndProofsStrict || !allStrict || !allTested:
		r.Result = NotProven
		say("No member was found that is not strict, but the evidence is not complete.")
	default:
		r.Result = Strict
	}
	if n := len(namesByResult[NotProven]); n > 0 {
		say("%s not proven to be strict%s.", countPhrase(NotProven), r.nameSuffix(namesByResult[NotProven]))
	}
	if n := len(namesByResult[Down]); n > 0 {
		say("%s down, and %s not tested%s.", countPhrase(Down), plural.Pick(n, "was", "were"), r.nameSuffix(namesByResult[Down]))
	}
	if n := len(namesByResult[Strict]); n > 0 {
		say("%s strict: %s passed every test that was run, and confirmed %s settings.",
			countPhrase(Strict), plural.Pick(n, "it", "they"), plural.Pick(n, "its", "their"))
	}
	for _, d := range r.Datacenters {
		if !d.Answered {
			say("The datacenter %s did not answer. Its client agents are not counted.", d.Name)
		} else if d.TestedFrom == "" {
			say("The tests could not be run in datacenter %s.", d.Name)
		}
	}
	for _, kind := range []struct {
		Protection
		lead string
	}{
		{Plaintext, "In plaintext on the network"}, {Partly, "Encrypted, but plaintext is accepted too"}, {Unknown, "Unknown"},
		{PlaintextLocal, "In plaintext within one machine"},
	} {
		var list []string
		for _, c := range r.Channels {
			if n := len(c.members(kind.Protection)); n > 0 {
				list = append(list, c.Name+" ("+plural.Count(n, "member")+")")
			}
		}
		if len(list) > 0 {
			say("%s: %s.", kind.lead, strings.Join(list, ", "))
		}
	}
	if len(v.Damage) > 0 {
		say("Some members cannot talk to each other now.")
	}
	if n := len(r.Warnings); n > 0 {
		say("There %s %s.", plural.Pick(n, "is", "are"), plural.Count(n, "warning"))
	}
}

// nameSuffix returns the names of members for the end of a sentence. It returns "" if the report has several members, and
// all of them are in the list: the sentence then begins with "All".
func (r *Report) nameSuffix(members []string) string {
	if len(members) == len(r.Members) && len(members) > 1 {
		return ""
	}
	return ": " + shortList(members)
}

// maxNamed is how many members a sentence names.
const maxNamed = 8

func shortList(names []string) string {
	if len(names) > maxNamed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
	}
	return strings.Join(names, ", ")
}

// addFinding adds a finding about a member, which may be "". mergeFindings later joins the findings with the same text.
func addFinding(list *[]Finding, text, member string) {
	f := Finding{Text: strings.TrimSuffix(text, ".") + "."}
	if member != "" {
		f.Members = []string{member}
	}
	*list = append(*list, f)
}

// mergeFindings returns one finding for each text, with all its members in order. It is never nil.
func mergeFindings(findings []Finding) []Finding {
	list, indexByText := []Finding{}, map[string]int{}
	for _, f := range findings {
		i, known := indexByText[f.Text]
		if !known {
			i = len(list)
			indexByText[f.Text] = i
			list = append(list, Finding{Text: f.Text})
		}
		list[i].Members = append(list[i].Members, f.Members...)
	}
	for i := range list {
		slices.Sort(list[i].Members)
		list[i].Members = slices.Compact(list[i].Members)
	}
	return list
}

// setOf returns the elements of a list as a set.
func setOf(list []string) map[string]bool {
	set := make(map[string]bool, len(list))
	for _, s := range list {
		set[s] = true
	}
	return set
}

// addToSet adds a name to a sorted set.
func addToSet(set *[]string, name string) {
	if i, found := slices.BinarySearch(*set, name); !found {
		*set = slices.Insert(*set, i, name)
	}
}

// sortedValues returns the values of m in the order of compare, and otherwise in that of their keys. It is never nil.
func sortedValues[T any](m map[string]*T, compare func(a, b T) int) []T {
	list := make([]T, 0, len(m))
	for _, key := range slices.Sorted(maps.Keys(m)) {
		list = append(list, *m[key])
	}
	slices.SortStableFunc(list, compare)
	return list
}

func orUnknown(s string) string { return cmp.Or(s, "unknown") }

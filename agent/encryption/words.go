package encryption

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file says in words how the agents encrypt, for the command line and for the web page.
//
// A "ladder" is the way of one gossip pool, or of RPC, to full encryption. Its steps are the postures plain, ready, sending and strict.

// Mood says whether a text has good or bad news.
type Mood string

// The moods. The zero Mood is neutral.
const (
	Good Mood = "good"
	Fair Mood = "fair"
	Bad  Mood = "bad"
)

// Span is a part of a line. Its text may have names that come from other machines, with any characters.
type Span struct {
	Text string
	Mood Mood
}

// Line is a line of text. A line without spans is empty. An indented line belongs to the nearest line above it with a lower Indent.
type Line struct {
	Indent int
	Spans  []Span
}

// Words returns the parts of a report that are not about single agents: network areas, what "lictor secure" does, and
// the verdict. program is the name of the command that the reader uses.
func Words(s *wire.EncryptionStatus, program string) []Line {
	w := newWords(s, program)
	w.suggestSecure(&s.Verdict)
	w.areas(s.Rows)
	w.lines = append(w.lines, Progress(s.Secure, program)...)
	for i := range s.Verdict.Ladders {
		w.ladder(&s.Verdict.Ladders[i], &s.Verdict)
	}
	w.keyExchanges(&s.Verdict, s.Rows)
	w.fips(s.Rows)
	w.problems(&s.Verdict)
	w.conclusion(s)
	w.coverage()
	return w.lines
}

// Details has the parts of Words that a Conclusion and a table of the agents do not repeat.
type Details struct {
	News  []Line // what "lictor secure" is doing, what is broken, and the warnings
	Steps []Line // the next step of each ladder that has one; empty while something is broken
	Facts []Line // network areas, key exchanges and FIPS modes
}

// DetailsOf returns the details of a status. program is the name of the command that the reader uses.
func DetailsOf(s *wire.EncryptionStatus, program string) Details {
	news := newWords(s, program)
	steps, facts := news, news
	for i := range s.Secure {
		if sum := &s.Secure[i]; !sum.Done || len(sum.Except) > 0 || len(sum.Outdated) > 0 {
			news.progress(sum)
		}
	}
	news.coverage()
	news.problems(&s.Verdict)
	for i := range s.Verdict.Ladders {
		if l := &s.Verdict.Ladders[i]; !steps.isBroken && (l.Next != "" || len(l.Blocks) > 0) {
			steps.ladder(l, &s.Verdict)
		}
	}
	facts.areas(s.Rows)
	facts.keyExchanges(&s.Verdict, s.Rows)
	facts.fips(s.Rows)
	return Details{News: news.lines, Steps: steps.lines, Facts: facts.lines}
}

// Progress returns the part of Words about "lictor secure".
func Progress(secure []wire.SecureSummary, program string) []Line {
	w := words{program: program, secure: secure}
	for i := range secure {
		w.progress(&secure[i])
	}
	return w.lines
}

// words collects the lines of Words.
type words struct {
	program   string
	secure    []wire.SecureSummary // empty if nobody has run "lictor secure"
	isManaged bool                 // servers give out keys and certificates
	isBroken  bool                 // the verdict has damage, which comes with its own advice
	isCutOff  bool                 // the only live agent is broken, so the steps of its cluster are unknown
	onlyAgent string               // the name of the only live agent; "" if there are several
	lines     []Line
}

func newWords(s *wire.EncryptionStatus, program string) words {
	w := words{program: program, secure: s.Secure}
	w.isManaged = len(s.Secure) > 0 || slices.ContainsFunc(s.Rows, func(r wire.EncryptionRow) bool { return r.Server && r.CertIssued })
	w.isBroken = len(s.Verdict.Damage) > 0
	if up := filter(newAgents(s.Rows), func(a *agent) bool { return a.alive }); len(up) == 1 {
		w.onlyAgent = up[0].Node
		w.isCutOff = slices.ContainsFunc(s.Verdict.Damage, func(f wire.EncryptionFinding) bool { return f.Node == w.onlyAgent })
	}
	return w
}

// coverage says so if the status covers only one agent.
func (w *words) coverage() {
	if w.onlyAgent != "" {
		w.say(0, "This covers only "+w.onlyAgent+", which sees no other live agent. If there should be others, "+
			w.program+" members shows why they are missing.")
	}
}

func (w *words) say(indent int, text string) { w.add(indent, Span{Text: text}) }

func (w *words) add(indent int, spans ...Span) { w.lines = append(w.lines, Line{indent, spans}) }

func (w *words) blankLine() { w.add(0) }

// areas says for each network area which servers encrypt its gossip.
func (w *words) areas(rows []wire.EncryptionRow) {
	type side struct{ local, peer string }
	// plainSenders has an entry for each side of an area, with the servers that send plaintext there. withoutTLS marks the sides on
	// which such a server has no certificate, so that the area cannot be switched to TLS yet.
	plainSenders, withoutTLS := map[side][]string{}, map[side]bool{}
	unknown := map[string][]label{} // servers without a report, by datacenter
	for i := range rows {
		r := &rows[i]
		if r.Report == nil {
			if r.Server {
				unknown[r.Datacenter] = append(unknown[r.Datacenter], label(r.Node))
			}
			continue
		}
		for _, a := range r.Report.Areas {
			areaSide := side{r.Datacenter, a.Datacenter}
			if !a.TLS {
				plainSenders[areaSide] = append(plainSenders[areaSide], r.Node)
				withoutTLS[areaSide] = withoutTLS[areaSide] || r.RPC == tlsutil.Plain.String()
			} else if _, known := plainSenders[areaSide]; !known {
				plainSenders[areaSide] = nil // the side is listed, even if no server sends plaintext
			}
		}
	}
	byNames := func(a, b side) int { return cmp.Or(strings.Compare(a.local, b.local), strings.Compare(a.peer, b.peer)) }
	for _, s := range slices.SortedFunc(maps.Keys(plainSenders), byNames) {
		head := Span{Text: fmt.Sprintf("Network area from %s to %s: ", s.local, s.peer)}
		names := plainSenders[s]
		if len(names) == 0 && len(unknown[s.local]) > 0 {
			w.add(0, head, Span{"unknown for " + agentNames(unknown[s.local]) + ", TLS from the other servers", Fair})
			continue
		}
		if len(names) == 0 {
			w.add(0, head, Span{"TLS", Good})
			continue
		}
		rest := " from " + strings.Join(names, ", ") + "."
		if !withoutTLS[s] {
			rest += fmt.Sprintf(" To encrypt it: %s operator area update -peer-datacenter=%s -use-tls=true -datacenter=%s",
				w.program, shell.Word(s.peer), shell.Word(s.local))
		}
		w.add(0, head, Span{"plaintext gossip", Fair}, Span{Text: rest})
	}
}

// progress says how far "lictor secure" is in a datacenter.
func (w *words) progress(s *wire.SecureSummary) {
	head := w.program + " secure, " + s.Datacenter + ": "
	switch {
	case s.Done:
		w.add(0, Span{Text: head}, Span{fmt.Sprintf("done. The agents have reached %q.", s.Target), Good})
	case s.Step == s.Target:
		w.say(0, fmt.Sprintf("%staking the last step, %q. %s taken it.", head, s.Step, agentsHave(s.Taken, s.Agents)))
	default:
		w.say(0, fmt.Sprintf("%staking step %q, on the way to %q. %s taken it.", head, s.Step, s.Target, agentsHave(s.Taken, s.Agents)))
	}
	if len(s.Except) > 0 {
		w.say(1, "Not waiting for "+strings.Join(s.Except, ", ")+" (-except).")
	}
	if len(s.Waiting) > 0 {
		w.add(1, Span{"Waiting for:", Fair})
	}
	var waiting []wire.EncryptionFinding
	for _, wait := range s.Waiting {
		waiting = append(waiting, wire.EncryptionFinding{Node: wait.Node, Datacenter: wait.Datacenter, Why: wait.Why})
	}
	for _, f := range limitFindings(waiting) {
		w.say(2, FindingText(f))
	}
	for _, o := range s.Outdated[:min(len(s.Outdated), maxFindings)] {
		for _, line := range o.Lines {
			w.say(1, o.Node+" has an old setting, which has no effect. "+line)
		}
	}
	if more := len(s.Outdated) - maxFindings; more > 0 {
		w.say(1, "There are old settings on "+plural.Count(more, "more agent")+". Use -json to list them all.")
	}
}

// serversReported reports whether rows have the report of every live server. Only a server knows the key
// exchanges of its connections, and a server of Consul does not tell them.
func serversReported(rows []wire.EncryptionRow) bool {
	anyReported := false
	for i := range rows {
		r := &rows[i]
		isSilentServer := r.Server && r.Status != "failed" && r.Report == nil
		if r.Source == wire.EncryptionUnreachable || isSilentServer {
			return false
		}
		if r.Server && r.Report != nil {
			anyReported = true
		}
	}
	return anyReported
}

// keyExchanges says whether RPC has post-quantum key exchanges.
func (w *words) keyExchanges(v *wire.EncryptionVerdict, rows []wire.EncryptionRow) {
	switch n := len(v.WithoutPostQuantum); {
	case n > 0:
		w.add(0, Span{fmt.Sprintf("Agents whose RPC does not use a post-quantum key exchange: %d (%s).", n, FindingNames(v.WithoutPostQuantum)), Fair})
	case serversReported(rows) && slices.ContainsFunc(v.Ladders, func(l wire.EncryptionLadder) bool {
		return l.Traffic == "rpc" && tlsutil.ParsePosture(l.Step) >= tlsutil.Sending
	}):
		w.say(0, "All RPC over TLS uses a post-quantum key exchange.")
	}
}

// problems lists what is broken, and the warnings.
func (w *words) problems(v *wire.EncryptionVerdict) {
	list := func(title string, mood Mood, lines []string) {
		if len(lines) == 0 {
			return
		}
		w.blankLine()
		w.add(0, Span{title, mood})
		for _, line := range lines {
			w.say(1, line)
		}
	}
	list("Broken now, because a step was taken too early, or because of a wrong key or certificate:", Bad, findingLines(v.Damage))
	var warnings []string
	for _, f := range v.Warnings {
		warnings = append(warnings, FindingText(f))
	}
	list("Warnings:", Fair, warnings)
}

// conclusion says whether the cluster is strict, and what that does not cover.
func (w *words) conclusion(s *wire.EncryptionStatus) {
	c, agents := Conclude(s), newAgents(s.Rows)
	w.blankLine()
	if !s.Verdict.Strict {
		for _, limit := range portLimits(agents) {
			w.add(0, Span{limit, Fair})
		}
		w.notStrict(&s.Verdict, agents)
		return
	}
	w.say(0, c.Headline)
	switch {
	case slices.ContainsFunc(agents, (*agent).downWithKnownSettings):
		w.add(0, Span{"Everything is strict between agents that are alive.", Good})
	case len(c.Limits) > 0:
		w.add(0, Span{"Everything is strict between agents.", Good})
	default:
		w.add(0, Span{"Everything is strict.", Good})
	}
	for _, limit := range c.Limits {
		w.add(0, Span{limit, Fair})
	}
}

// notStrict names the agents because of which the cluster is not strict, or not known to be.
func (w *words) notStrict(v *wire.EncryptionVerdict, agents []*agent) {
	if len(v.Silent) > 0 {
		w.add(0, Span{"No response from " + FindingNames(v.Silent) + ".", Bad}, Span{Text: " It is unknown whether everything is strict."})
	}
	if v.Weakest == "" {
		return
	}
	lead := "It is unknown whether everything is strict."
	if len(v.Damage) > 0 || slices.ContainsFunc(agents, (*agent).knownNotStrict) {
		lead = "Not everything is strict."
	}
	w.say(0, lead+" The lowest step is "+v.Weakest+".")
}

// suggestSecure names the short way for a cluster that does not encrypt yet. The settings for each step follow it.
func (w *words) suggestSecure(v *wire.EncryptionVerdict) {
	isPlain := func(l wire.EncryptionLadder) bool { return l.Step == tlsutil.Plain.String() }
	if !w.isManaged && !w.isBroken && slices.ContainsFunc(v.Ladders, isPlain) {
		w.say(0, "To take all steps with one command: "+w.program+" secure")
		w.blankLine()
	}
}

// fips names the cryptographic modules and their modes, if any agent is in FIPS 140-3 mode.
func (w *words) fips(rows []wire.EncryptionRow) {
	agents := map[string][]wire.EncryptionFinding{} // by EncryptionReport.FIPS
	for _, a := range newAgents(rows) {
		if a.Report != nil {
			agents[a.Report.FIPS] = append(agents[a.Report.FIPS], a.finding(""))
		}
	}
	withoutFIPS := agents[""]
	delete(agents, "")
	for _, module := range slices.Sorted(maps.Keys(agents)) {
		w.say(0, fmt.Sprintf("Agents with %s: %d (%s).", module, len(agents[module]), FindingNames(agents[module])))
	}
	if len(agents) > 0 && len(withoutFIPS) > 0 {
		w.add(0, Span{fmt.Sprintf("Agents that report no FIPS 140-3 mode: %d (%s).", len(withoutFIPS), FindingNames(withoutFIPS)), Fair})
	}
}

// FindingNames lists the agents that findings are about, each once. It shortens long lists.
func FindingNames(list []wire.EncryptionFinding) string {
	var names []string
	listed := map[string]bool{}
	for _, f := range list {
		// The last finding may only say how many more there are.
		if name := cmp.Or(f.Node, f.Datacenter, f.Why); !listed[name] {
			listed[name] = true
			names = append(names, name)
		}
	}
	if more := len(names) - maxNames; more > 0 {
		names = append(names[:maxNames], fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}

// maxNames is the maximum number of names in the text of FindingNames.
const maxNames = 10

// waitsForLAN reports whether l, the ladder of the WAN pool, must not take its next step yet
// because a LAN pool is not ready for it. A server's settings apply to both pools.
func waitsForLAN(v *wire.EncryptionVerdict, l *wire.EncryptionLadder) bool {
	if l.Pool != "WAN" || !l.Safe {
		return false
	}
	next := tlsutil.ParsePosture(l.Next)
	return slices.ContainsFunc(v.Ladders, func(o wire.EncryptionLadder) bool {
		canTakeSameStep := o.Next == l.Next && o.Safe
		return o.Pool == "LAN" && tlsutil.ParsePosture(o.Step) < next && !canTakeSameStep
	})
}

// ladder says where one ladder stands, what its next step is, and whether that step is safe.
func (w *words) ladder(l *wire.EncryptionLadder, v *wire.EncryptionVerdict) {
	name := "RPC"
	if l.Traffic == "gossip" {
		name = strings.TrimSpace("Gossip " + l.Pool + " " + l.Datacenter)
	}
	switch {
	case l.Step == "":
		w.add(0, Span{name + ": unknown.", Bad})
	case l.Next == "" && len(l.Blocks) == 0 && l.Unknown > 0:
		w.add(0, Span{fmt.Sprintf("%s: strict, except for %s that did not report.", name, plural.Count(l.Unknown, "agent")), Fair})
	case l.Next == "" && len(l.Blocks) == 0:
		w.add(0, Span{name + ": strict.", Good})
	case l.Next == "":
		w.add(0, Span{name + ": strict, except for:", Fair})
	default:
		w.say(0, name+": "+ladderState(l))
		if needsRepair := (w.isManaged && w.isBroken || w.isCutOff) && !w.isSecuring(); needsRepair {
			w.say(1, "First fix what is broken, as described below.")
			return
		}
		w.nextStep(l, waitsForLAN(v, l))
	}
	for _, f := range l.Blocks {
		saysTheSame := func(d wire.EncryptionFinding) bool {
			return f.Node != "" && d.Node == f.Node && d.Datacenter == f.Datacenter && strings.HasPrefix(d.Why, f.Why)
		}
		if slices.ContainsFunc(v.Damage, saysTheSame) {
			f.Why = "broken now, see below"
		}
		w.say(2, FindingText(f))
	}
}

// ladderState says how far the agents have come on a ladder that has a next step.
func ladderState(l *wire.EncryptionLadder) (state string) {
	switch {
	case l.Step != tlsutil.Plain.String():
		state = "every known live agent is at least " + l.Step + "."
	case l.AtNext == 0 && l.Unknown == 0:
		state = "all agents are " + l.Step + "."
	default:
		state = "some agents are still " + l.Step + "."
	}
	if l.Unknown > 0 {
		state += " " + plural.Count(l.Unknown, "agent") + " did not report."
	}
	return state
}

// nextStep says how to take the next step of a ladder, and whether that is safe.
func (w *words) nextStep(l *wire.EncryptionLadder, mustWaitForLAN bool) {
	safety := Span{"It is NOT safe yet:", Bad}
	switch wait := secondsUntilSafe(l.Blocks); {
	case w.isSecuring(): // lictor secure checks by itself whether the step is safe
		safety = Span{}
	case wait > 0:
		safety = Span{fmt.Sprintf("It is safe in %d s, if no more plaintext arrives before then:", wait), Fair}
	case mustWaitForLAN:
		safety = Span{"Wait for the LAN pool first: the same settings apply to it.", Fair}
	case l.Safe && l.SafeTo != l.Next:
		safety = Span{"It is safe, and so is going directly to " + l.SafeTo + ".", Good}
	case l.Safe:
		safety = Span{"It is safe.", Good}
	}
	next := Span{Text: fmt.Sprintf("The next step is %q: %s. %s done that.", l.Next, w.howToTake(l), agentsHave(l.AtNext, l.Agents))}
	if safety.Text == "" {
		w.add(1, next)
	} else {
		next.Text += " "
		w.add(1, next, safety)
	}
}

// secondsUntilSafe returns the seconds until a step is safe, if nothing but the plaintext of the last
// minute is in the way. Otherwise it returns 0.
func secondsUntilSafe(blocks []wire.EncryptionFinding) (wait int64) {
	for _, f := range blocks {
		if f.EndsInSeconds <= 0 {
			return 0
		}
		wait = max(wait, f.EndsInSeconds)
	}
	return wait
}

// howToTake says how an operator takes the next step of a ladder. Agents that follow "lictor secure" do
// not need other settings for it.
func (w *words) howToTake(l *wire.EncryptionLadder) string {
	switch {
	case !w.isManaged:
		return "set " + l.Settings
	case w.isSecuring():
		return w.program + " secure takes it"
	}
	return "run " + w.program + " secure"
}

// isSecuring reports whether "lictor secure" is in progress in any datacenter.
func (w *words) isSecuring() bool {
	return slices.ContainsFunc(w.secure, func(s wire.SecureSummary) bool { return !s.Done })
}

// FindingText returns a finding in words.
func FindingText(f wire.EncryptionFinding) string {
	switch {
	case f.Node != "":
		return f.Node + ": " + f.Why
	case f.Datacenter != "":
		return "datacenter " + f.Datacenter + ": " + f.Why
	}
	return f.Why // about other datacenters, or how many findings were left out
}

// Lowest returns the lowest step that an agent has reported or last announced, for RPC and the gossip of each pool.
func Lowest(r *wire.EncryptionRow) tlsutil.Posture { return newAgent(r).lowest() }

// WithoutStaleFields returns the row without the fields that may be wrong because they come from an outdated gossip tag. A strict
// posture stays, because an agent encrypts at least as well as its tag says.
func WithoutStaleFields(r wire.EncryptionRow) wire.EncryptionRow {
	if !r.TagMayLag {
		return r
	}
	if tlsutil.ParsePosture(r.Gossip) < tlsutil.Strict {
		r.Gossip = ""
	}
	if newAgent(&r).rpc < tlsutil.Strict {
		r.RPC = ""
	}
	r.Key, r.CertNotAfter = "", time.Time{}
	return r
}

// KnownNotStrict returns whether an agent has reported or last announced a setting that is not strict.
func KnownNotStrict(r *wire.EncryptionRow) bool { return newAgent(r).knownNotStrict() }

// AgentMood returns how well an agent encrypts. It is Good only for an agent that has just reported strict settings.
func AgentMood(r *wire.EncryptionRow) Mood {
	switch a := newAgent(r); {
	case a.current && a.strict():
		return Good
	case a.lowest() <= tlsutil.Plain, a.mayBeAheadOfTag():
		return Bad
	}
	return Fair
}

// PlaintextSeen returns when an agent last accepted plaintext, and from which address, or "".
func PlaintextSeen(r *wire.EncryptionRow) string {
	var out []string
	for _, s := range []struct {
		name string
		seen *wire.EncryptionSeen
	}{{"gossip", r.PlaintextGossip}, {"RPC", r.PlaintextRPC}} {
		if s.seen == nil {
			continue
		}
		text := s.name + " recently"
		if s.seen.AgoSeconds >= 0 {
			text = s.name + " " + (time.Duration(s.seen.AgoSeconds) * time.Second).String() + " ago"
		}
		if s.seen.From != "" {
			text += " from " + s.seen.From
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

// agentsHave returns a text such as "1 of 3 agents has".
func agentsHave(n, all int) string {
	return fmt.Sprintf("%d of %s %s", n, plural.Count(all, "agent"), plural.Pick(n, "has", plural.Pick(all, "has", "have")))
}

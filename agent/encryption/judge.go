package encryption

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file turns the rows of all agents into a verdict: which step each ladder has reached, whether the next step is safe, and
// which traffic fails now. The rules for gossip are in judge_gossip.go, and those for RPC in judge_rpc.go.

// recentPeriod is how long plaintext that was accepted still counts as current. An agent that
// gossips in plaintext is heard by some other agent about every second, so a minute
// without plaintext is proof enough that there is none.
const recentPeriod = time.Minute

// maxFindings bounds each list of a verdict.
const maxFindings = 50

// The settings that an operator changes to reach each posture from the one below it.
var (
	gossipSettings = map[tlsutil.Posture]string{
		tlsutil.Ready:   "encrypt, with encrypt_verify_incoming = false and encrypt_verify_outgoing = false",
		tlsutil.Sending: "encrypt_verify_outgoing = true",
		tlsutil.Strict:  "encrypt_verify_incoming = true",
	}
	rpcSettings = map[tlsutil.Posture]string{
		tlsutil.Ready:   "ca_file, cert_file and key_file, with verify_incoming, verify_outgoing and verify_server_hostname = false",
		tlsutil.Sending: "verify_outgoing = true and verify_server_hostname = true",
		tlsutil.Strict:  "verify_incoming = true",
	}
)

// agent is a row with the facts that the rules need.
type agent struct {
	*wire.EncryptionRow
	index int // position in the result of newAgents
	alive bool
	// current is true if the row is from a report that the agent has just sent. ConcludeFromTags, which has no reports, sets it for a
	// live agent with a reliable tag.
	current bool
	rpc     tlsutil.Posture
	// refuses is true if the agent requires a certificate for RPC, whatever its posture.
	refuses bool
	// broken is true if Judge has found damage that is about the agent.
	broken bool
	// managed is true if the agent should get its key and its certificate from the servers.
	managed bool
	// hasOddCA is true for a server whose CA the majority of its datacenter refuses.
	hasOddCA bool
}

// Judge returns the state of each ladder, whether its next step is safe, and which agents
// prevent that step. The result depends only on the arguments. now is compared with the
// dates of certificates.
//
// The time grows with the number of agents times the number of servers, and never with the pairs of all agents.
func Judge(rows []wire.EncryptionRow, now time.Time) wire.EncryptionVerdict {
	return JudgeSecured(rows, nil, now)
}

// JudgeSecured is like Judge. secure has the progress of "lictor secure" in each datacenter, which helps to choose the advice.
func JudgeSecured(rows []wire.EncryptionRow, secure []wire.SecureSummary, now time.Time) wire.EncryptionVerdict {
	agents := newAgents(rows)
	markManaged(agents, secure)
	markOddCAs(agents)
	var v wire.EncryptionVerdict
	var gossipDamage, otherFailures []wire.EncryptionFinding
	for _, p := range poolsOf(agents) {
		v.Ladders = append(v.Ladders, p.judge())
		gossipDamage = append(gossipDamage, p.damage()...)
	}
	r := newRPCTraffic(agents, now)
	v.Ladders = append(v.Ladders, r.judge())
	v.Damage, otherFailures = findCauses(agents, gossipDamage, r.damage())
	v.Warnings = append(warnings(agents, now, majorityTime(rows, now)), otherFailures...)

	v.Strict = len(agents) > 0 && len(v.Damage) == 0 && !slices.ContainsFunc(agents, func(a *agent) bool { return !a.strict() })
	if !v.Strict {
		v.Weakest = weakest(agents)
	}
	for _, a := range filter(agents, (*agent).silent) {
		v.Silent = append(v.Silent, a.finding("%s", a.silentReason()))
		v.Strict = false
	}
	v.Damage, v.Warnings, v.Silent = limitFindings(v.Damage), limitFindings(v.Warnings), limitFindings(v.Silent)
	v.WithoutPostQuantum = r.withoutPostQuantum()
	return v
}

// Behind returns the agents that have not reached a step, for gossip and for RPC, each with the reason. An agent that is down is judged
// by its last report, because it keeps its settings. A live agent that does not answer is behind. So is an agent whose traffic fails
// now: a step that cuts off an agent has not been reached.
func Behind(rows []wire.EncryptionRow, step tlsutil.Posture, now time.Time) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range newAgents(rows) {
		postureIsUnknown := a.Node == "" || a.silent() || a.lowest() == tlsutil.Unknown
		onlyOldTagIsBehind := a.lowest() < step && a.TagMayLag
		switch {
		case postureIsUnknown, onlyOldTagIsBehind:
			out = append(out, a.finding("%s", a.silentReason()))
		case a.lowest() < step && !a.alive:
			out = append(out, a.finding("it is down, and last reported gossip %s, RPC %s: start it, or force-leave it", a.Gossip, a.RPC))
		case a.lowest() < step:
			out = append(out, a.finding("gossip %s, RPC %s", cmp.Or(a.weakerGossip(), a.Gossip), a.RPC))
		}
	}
	return limitFindings(append(out, Judge(rows, now).Damage...))
}

// weakerGossip returns the agent's posture in the WAN pool if that is lower than in the LAN pool. Otherwise it returns "".
func (a *agent) weakerGossip() string {
	if wan := tlsutil.ParsePosture(a.GossipWAN); wan != tlsutil.Unknown && wan < tlsutil.ParsePosture(a.Gossip) {
		return a.GossipWAN + " (WAN)"
	}
	return ""
}

// blockFinder returns the members that make the step to nextPosture unsafe. For a step that is taken, these are the remaining members that
// have not taken it.
type blockFinder func(nextPosture tlsutil.Posture, state stepState) []wire.EncryptionFinding

// stepState says how far the live members are with a step.
type stepState int

const (
	stepPending stepState = iota // it is still to be taken
	stepTaken                    // they have taken it
)

// judgeLadder returns the step that the members have reached for one kind of traffic, and whether the next step is safe.
func judgeLadder(members []*member, settings map[tlsutil.Posture]string, blocks blockFinder) (l wire.EncryptionLadder) {
	step := tlsutil.Unknown // the lowest known posture of the members that are alive
	for _, m := range members {
		if m.Node != "" {
			l.Agents++
		}
		if m.Node != "" && !m.current {
			l.Unknown++
		}
		lower := step == tlsutil.Unknown || m.posture < step
		if m.affectsOthers() && m.posture != tlsutil.Unknown && lower {
			step = m.posture
		}
	}
	l.Step = step.String()
	if step == tlsutil.Unknown || step == tlsutil.Strict {
		// There is no next step. Blocks lists the members that have not reached the current one, such as those that are down.
		l.Blocks = limitFindings(blocks(step, stepTaken))
		return l
	}
	next := step + 1
	l.Next, l.Settings, l.Blocks = next.String(), settings[next], limitFindings(blocks(next, stepPending))
	l.AtNext = len(filter(members, func(m *member) bool { return m.posture >= next }))
	l.Safe = len(l.Blocks) == 0
	if l.Safe {
		l.SafeTo = l.Next
	}
	return l
}

// filter returns the elements that match, in a new list.
func filter[T any](list []T, match func(T) bool) (out []T) {
	for _, v := range list {
		if match(v) {
			out = append(out, v)
		}
	}
	return out
}

func newAgent(r *wire.EncryptionRow) *agent {
	a := &agent{EncryptionRow: r, alive: r.Node != "" && r.Status != "failed", rpc: tlsutil.ParsePosture(r.RPC)}
	a.current = r.Source == wire.EncryptionFromReport
	a.refuses = r.RefusesRPC || a.rpc == tlsutil.Strict
	// A client that sends TLS counts as strict. No agent dials a client, so verify_incoming has no effect there.
	if !r.Server && a.rpc == tlsutil.Sending {
		a.rpc = tlsutil.Strict
	}
	return a
}

// newAgents returns the agents of rows, sorted by datacenter and name.
func newAgents(rows []wire.EncryptionRow) (agents []*agent) {
	for i := range rows {
		agents = append(agents, newAgent(&rows[i]))
	}
	slices.SortStableFunc(agents, func(a, b *agent) int {
		return cmp.Or(strings.Compare(a.Datacenter, b.Datacenter), strings.Compare(a.Node, b.Node))
	})
	for i, a := range agents {
		a.index = i
	}
	return agents
}

// affectsOthers reports whether the agent's settings count in findings about other agents: it is alive, and its row is up to date.
func (a *agent) affectsOthers() bool { return a.alive && !a.TagMayLag }

// mayBeAheadOfTag returns whether the agent may have taken steps that its row does not show, because the row is from a tag that lags.
func (a *agent) mayBeAheadOfTag() bool { return a.TagMayLag && a.lowest() < tlsutil.Strict }

// silent returns whether the agent is alive and did not answer.
func (a *agent) silent() bool { return a.alive && a.Source == wire.EncryptionFromTag }

// strict returns whether the agent encrypts everything it sends and refuses everything
// else. An agent that is down counts as strict if it was strict, because it keeps its
// settings.
func (a *agent) strict() bool {
	return a.Node != "" && a.lowest() == tlsutil.Strict && a.VerifyServerHostname && !a.PlainAPI
}

// lowest returns the lowest posture that the agent has for any traffic.
func (a *agent) lowest() tlsutil.Posture {
	lowest := min(tlsutil.ParsePosture(a.Gossip), a.rpc)
	if a.GossipWAN != "" {
		lowest = min(lowest, tlsutil.ParsePosture(a.GossipWAN))
	}
	return lowest
}

// strength returns a sort key: the weakest agent has the lowest. The elements are, in order of importance: 1 if the agent has no
// damage, its lowest posture, the sum of its postures, and the number of its other safeguards.
func (a *agent) strength() []int {
	undamaged, lowest, safeguards := 0, int(a.lowest()), 0
	if !a.broken {
		undamaged = 1
	}
	if a.Node == "" {
		lowest = -1 // a datacenter that could not be asked
	}
	if a.VerifyServerHostname {
		safeguards++
	}
	if !a.PlainAPI {
		safeguards++
	}
	return []int{undamaged, lowest, int(tlsutil.ParsePosture(a.Gossip) + a.rpc), safeguards}
}

// weakest describes the agent with the weakest encryption.
func weakest(agents []*agent) string {
	if len(agents) == 0 {
		return "no agent is known"
	}
	a := slices.MinFunc(agents, func(a, b *agent) int { return slices.Compare(a.strength(), b.strength()) })
	switch {
	case a.Node == "":
		return a.name() + ", which could not be queried" // another finding has the reason
	case a.Gossip == "" && a.RPC == "", a.mayBeAheadOfTag():
		return a.name() + ": " + a.silentReason()
	}
	what := []string{"gossip " + cmp.Or(a.Gossip, "unknown")}
	if a.GossipWAN != "" && a.GossipWAN != a.Gossip {
		what = append(what, "WAN gossip "+a.GossipWAN)
	}
	what = append(what, "RPC "+cmp.Or(a.RPC, "unknown"))
	if a.skipsHostname() {
		what = append(what, "servers' host names not verified")
	}
	if a.PlainAPI {
		what = append(what, "plain HTTP open to the network")
	}
	if a.broken {
		what = append(what, "broken now")
	}
	return a.name() + ": " + strings.Join(what, ", ")
}

func (a *agent) name() string {
	switch {
	case a.Node != "":
		return a.Node
	case a.Datacenter != "":
		return "datacenter " + a.Datacenter
	}
	return "other datacenters, if there are any"
}

func (a *agent) finding(format string, args ...any) wire.EncryptionFinding {
	return wire.EncryptionFinding{Node: a.Node, Datacenter: a.Datacenter, Why: fmt.Sprintf(format, args...)}
}

// silentReason explains why there is no report from an agent.
func (a *agent) silentReason() string { return cmp.Or(a.Note, "it does not report its encryption") }

// IsRecent reports whether s happened within the last minute. s may be nil.
func IsRecent(s *wire.EncryptionSeen) bool {
	return s != nil && s.AgoSeconds <= int64(recentPeriod/time.Second)
}

// ago says when something happened. A gossip tag does not tell the seconds.
func ago(s *wire.EncryptionSeen) string {
	if s.AgoSeconds < 0 {
		return "recently"
	}
	return fmt.Sprintf("%d s ago", s.AgoSeconds)
}

// plaintextFinding returns the finding that the agent has accepted plaintext. It names the sender and the time, and says when the
// finding expires. traffic is "gossip" or "RPC".
func (a *agent) plaintextFinding(s *wire.EncryptionSeen, traffic string, agentsByHost hosts) wire.EncryptionFinding {
	sender := cmp.Or(s.From, "an agent")
	if agentsAtAddr := agentsByHost[s.From]; s.From != "" && len(agentsAtAddr) == 1 {
		sender = agentsAtAddr[0].Node + " (" + s.From + ")"
	}
	f := a.finding("it received plaintext %s %s from %s", traffic, ago(s), sender)
	f.EndsInSeconds = int64(recentPeriod/time.Second) + 1 - max(s.AgoSeconds, 0)
	return f
}

// limitFindings shortens a list for a verdict. The result is never nil, because JSON would show
// nil as null.
func limitFindings(list []wire.EncryptionFinding) []wire.EncryptionFinding {
	if list == nil {
		return []wire.EncryptionFinding{}
	}
	if len(list) <= maxFindings {
		return list
	}
	more := len(list) - maxFindings
	return append(slices.Clip(list[:maxFindings]), wire.EncryptionFinding{Why: fmt.Sprintf("and %d more", more)})
}

// host returns the agent's address without the port.
func (a *agent) host() string {
	host, _, err := net.SplitHostPort(a.Address)
	if err != nil {
		return a.Address
	}
	return host
}

package encryption

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"lictor/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// recent is how long plaintext that was accepted still counts as current. An agent that
// gossips in plaintext is heard by some other agent about every second, so a minute
// without plaintext is proof enough that there is none.
const recent = time.Minute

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
	alive bool
	rpc   tlsutil.Posture
	// refuses is true if the agent requires a certificate for RPC, whatever its posture.
	refuses bool
}

// Judge returns the state of each ladder, whether its next step is safe, and which agents
// prevent that step. The result depends only on the arguments. now is compared with the
// dates of certificates.
func Judge(rows []wire.EncryptionRow, now time.Time) wire.EncryptionVerdict {
	agents := newAgents(rows)
	var v wire.EncryptionVerdict
	for _, p := range poolsOf(agents) {
		v.Ladders = append(v.Ladders, p.judge())
		v.Damage = append(v.Damage, p.damage()...)
	}
	r := &rpcTraffic{agents: agents, now: now}
	v.Ladders = append(v.Ladders, r.judge())
	v.Damage = append(v.Damage, r.damage()...)
	apart, rest := troubles(agents, v.Damage)
	v.Damage = append(v.Damage, apart...)
	v.Warnings = append(warnings(agents, v.Damage, now, usualTime(rows, now)), rest...)

	v.Strict = len(agents) > 0 && len(v.Damage) == 0 && !slices.ContainsFunc(agents, func(a *agent) bool { return !a.strict() })
	if !v.Strict {
		v.Weakest = weakest(agents, v.Damage)
	}
	for _, a := range filter(agents, (*agent).silent) {
		v.Silent = append(v.Silent, a.finding("%s", a.silentReason()))
		v.Strict = false
	}
	v.Damage, v.Warnings, v.Silent = bounded(v.Damage), bounded(v.Warnings), bounded(v.Silent)
	v.WithoutPostQuantum = r.withoutPostQuantum()
	return v
}

// JudgeSecured is Judge for clusters that "lictor secure" may have encrypted. An agent that was away or left
// out then has neither a key nor a certificate. Judge would say which settings to change on the others, but the
// cluster has decided on those. secure says how far it is.
func JudgeSecured(rows []wire.EncryptionRow, secure []wire.SecureSummary, now time.Time) wire.EncryptionVerdict {
	v := Judge(rows, now)
	for i := range rows {
		r := &rows[i]
		encrypts := slices.ContainsFunc(secure, func(s wire.SecureSummary) bool {
			return s.Datacenter == r.Datacenter && wire.ParseSecureStep(s.Step) >= wire.SecureSending
		})
		if !encrypts || r.Node == "" || r.Certificate != "" || tlsutil.ParsePosture(r.RPC) != tlsutil.Plain {
			continue
		}
		about := func(f wire.EncryptionFinding) bool { return f.Node == r.Node && f.Datacenter == r.Datacenter }
		first := slices.IndexFunc(v.Damage, about)
		if first < 0 {
			continue
		}
		create := "lictor join-token create"
		if r.Server {
			create += " -server"
		}
		v.Damage[first].Why = fmt.Sprintf("the others encrypt their traffic (lictor secure), and it cannot take part: start it with a join token (on a server: %s), or remove it (lictor force-leave -prune %s)", create, wire.ShellArgument(r.Node))
		v.Damage = append(v.Damage[:first+1], slices.DeleteFunc(v.Damage[first+1:], about)...)
	}
	return v
}

// Behind returns the agents that have not reached a step, for gossip and for RPC, each with
// the reason. An agent that is down counts with what it last reported, because it keeps its
// settings. An agent that is alive and does not answer is behind, and so is one with which
// traffic fails now: a step that cuts off an agent has not been reached.
func Behind(rows []wire.EncryptionRow, step tlsutil.Posture, now time.Time) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range newAgents(rows) {
		switch {
		case a.Node == "" || a.silent() || a.lowest() == tlsutil.Unknown:
			out = append(out, a.finding("%s", a.silentReason()))
		case a.lowest() < step && !a.alive:
			out = append(out, a.finding("it is down, and last reported gossip %s, RPC %s: start it, or force-leave it", a.Gossip, a.RPC))
		case a.lowest() < step:
			out = append(out, a.finding("gossip %s, RPC %s", cmp.Or(a.weakerGossip(), a.Gossip), a.RPC))
		}
	}
	return bounded(append(out, Judge(rows, now).Damage...))
}

// weakerGossip returns the agent's posture in the WAN pool if that is the lower one.
func (a *agent) weakerGossip() string {
	if wan := tlsutil.ParsePosture(a.GossipWAN); wan != tlsutil.Unknown && wan < tlsutil.ParsePosture(a.Gossip) {
		return a.GossipWAN + " (WAN)"
	}
	return ""
}

// judgeLadder returns where the members stand with one kind of traffic, and whether the next step is safe. blocks returns
// the members that make the step to next unsafe. If toTake is false, the live members have taken that step already.
func judgeLadder(members []*member, settings map[tlsutil.Posture]string, blocks func(next tlsutil.Posture, toTake bool) []wire.EncryptionFinding) (l wire.EncryptionLadder) {
	step := tlsutil.Unknown // the lowest known posture of the members that are alive
	for _, m := range members {
		if m.Node != "" {
			l.Agents++
		}
		if m.alive && m.posture != tlsutil.Unknown && (step == tlsutil.Unknown || m.posture < step) {
			step = m.posture
		}
	}
	l.Step = step.String()
	if step == tlsutil.Unknown || step == tlsutil.Strict {
		l.Blocks = bounded(blocks(step, false))
		return l
	}
	next := step + 1
	l.Next, l.Settings, l.Blocks = next.String(), settings[next], bounded(blocks(next, true))
	l.AtNext = len(filter(members, func(m *member) bool { return m.posture >= next }))
	if l.Safe = len(l.Blocks) == 0; l.Safe {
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
	a.refuses = r.RefusesRPC || a.rpc == tlsutil.Strict
	// No agent dials a client, so verify_incoming has no effect there.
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
	return agents
}

// silent returns whether the agent is alive and did not answer.
func (a *agent) silent() bool { return a.Status == "alive" && a.Source == wire.EncryptionFromTag }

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

// broken returns whether damage has findings about the agent.
func (a *agent) broken(damage []wire.EncryptionFinding) bool {
	return slices.ContainsFunc(damage, func(f wire.EncryptionFinding) bool { return f.Node == a.Node && f.Datacenter == a.Datacenter })
}

// standing returns a sort key: the weakest agent has the lowest. The elements are, in
// order of importance: 1 if the agent has no damage, its lowest posture, the sum of its
// postures, and the number of its other safeguards.
func (a *agent) standing(damage []wire.EncryptionFinding) []int {
	whole, lowest, rest := 0, int(a.lowest()), 0
	if !a.broken(damage) {
		whole = 1
	}
	if a.Node == "" {
		lowest = -1 // a datacenter that could not be asked
	}
	if a.VerifyServerHostname {
		rest++
	}
	if !a.PlainAPI {
		rest++
	}
	return []int{whole, lowest, int(tlsutil.ParsePosture(a.Gossip) + a.rpc), rest}
}

// weakest describes the agent with the weakest encryption.
func weakest(agents []*agent, damage []wire.EncryptionFinding) string {
	if len(agents) == 0 {
		return "no agent is known"
	}
	a := slices.MinFunc(agents, func(a, b *agent) int { return slices.Compare(a.standing(damage), b.standing(damage)) })
	switch {
	case a.Node == "":
		return a.name() + ", which could not be asked" // another finding has the reason
	case a.Gossip == "" && a.RPC == "":
		return a.name() + ": " + a.silentReason()
	}
	what := []string{"gossip " + cmp.Or(a.Gossip, "unknown")}
	if a.GossipWAN != "" && a.GossipWAN != a.Gossip {
		what = append(what, "WAN gossip "+a.GossipWAN)
	}
	what = append(what, "RPC "+cmp.Or(a.RPC, "unknown"))
	if a.rpc > tlsutil.Ready && !a.VerifyServerHostname {
		what = append(what, "servers' host names not verified")
	}
	if a.PlainAPI {
		what = append(what, "plain HTTP open to the network")
	}
	if a.broken(damage) {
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

// silentReason explains why nothing is known about an agent.
func (a *agent) silentReason() string { return cmp.Or(a.Note, "it does not report its encryption") }

// IsRecent returns whether something happened within recent. s may be nil.
func IsRecent(s *wire.EncryptionSeen) bool {
	return s != nil && s.AgoSeconds <= int64(recent/time.Second)
}

// ago says when something happened. A gossip tag does not tell the seconds.
func ago(s *wire.EncryptionSeen) string {
	if s.AgoSeconds < 0 {
		return "recently"
	}
	return fmt.Sprintf("%d s ago", s.AgoSeconds)
}

// plaintextFinding says that the agent has accepted plaintext: from whom, when, and for how long that counts. traffic is
// gossip or RPC.
func (a *agent) plaintextFinding(s *wire.EncryptionSeen, traffic string, known []*agent) wire.EncryptionFinding {
	from := cmp.Or(s.From, "an agent")
	at := filter(known, func(o *agent) bool { return o.Node != "" && o.host() == s.From })
	if s.From != "" && len(at) == 1 { // behind NAT, several agents may have one address
		from = at[0].Node + " (" + s.From + ")"
	}
	f := a.finding("it got plaintext %s %s from %s", traffic, ago(s), from)
	f.EndsInSeconds = int64(recent/time.Second) + 1 - max(s.AgoSeconds, 0)
	return f
}

// named is an agent or a member.
type named interface{ name() string }

// subject returns the names of agents, followed by the form of a verb that agrees with them.
func subject[A named](list []A, one, many string) string {
	return agentNames(list) + " " + plural.Pick(len(list), one, many)
}

// agentNames returns the names of the agents as a phrase. It shortens long lists.
func agentNames[A named](list []A) string {
	var out []string
	for i, a := range list {
		if i == 3 && len(list) > 4 {
			out = append(out, fmt.Sprintf("%d more", len(list)-i))
			break
		}
		out = append(out, a.name())
	}
	if len(out) < 2 {
		return strings.Join(out, "")
	}
	return strings.Join(out[:len(out)-1], ", ") + " and " + out[len(out)-1]
}

// bounded shortens a list for a verdict. The result is never nil, because JSON would show
// nil as null.
func bounded(list []wire.EncryptionFinding) []wire.EncryptionFinding {
	if list == nil {
		return []wire.EncryptionFinding{}
	}
	if len(list) <= maxFindings {
		return list
	}
	more := len(list) - maxFindings
	return append(slices.Clip(list[:maxFindings]), wire.EncryptionFinding{Why: fmt.Sprintf("and %d more", more)})
}

// troubles returns the failures of the last minute that agents report. The list apart has
// those that separate an agent from a peer that it should see alive, unless known damage
// at the peer explains them. The list rest has the others.
func troubles(agents []*agent, damage []wire.EncryptionFinding) (apart, rest []wire.EncryptionFinding) {
	for _, a := range agents {
		if a.Report == nil {
			continue
		}
		for _, t := range a.Report.Troubles {
			if !IsRecent(t.Last) {
				continue
			}
			when := ago(t.Last)
			if t.Last.From != "" {
				when += " from " + t.Last.From
			}
			known := slices.ContainsFunc(agents, func(o *agent) bool { return o.host() == t.Peer && o.broken(damage) })
			with := strings.TrimSpace(t.Node + " " + t.Peer)
			if t.Apart && t.Traffic == "rpc" {
				apart = append(apart, a.finding("its RPC fails with every server. With %s, it last failed %s: %s", with, when, t.Reason))
			} else if t.Apart && !known {
				apart = append(apart, a.finding("its gossip with %s failed, and it does not see that agent as alive (last %s): %s", with, when, t.Reason))
			} else {
				rest = append(rest, a.finding("%s with %s failed (%s, last %s): %s", t.Traffic, with, plural.Count(t.Count, "time"), when, t.Reason))
			}
		}
	}
	return apart, rest
}

// host returns the agent's address without the port.
func (a *agent) host() string {
	host, _, err := net.SplitHostPort(a.Address)
	if err != nil {
		return a.Address
	}
	return host
}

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

// clockOff is how far an agent's clock may differ before a warning. The query itself
// takes a few seconds.
const clockOff = 2 * time.Minute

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
	// asked is true if the agent sent a report, so that anything missing from it is known
	// not to exist.
	asked bool
}

// Judge returns the state of each ladder, whether its next step is safe, and which agents
// prevent that step. The result depends only on the arguments. now is compared with the
// dates of certificates.
func Judge(rows []wire.EncryptionRow, now time.Time) wire.EncryptionVerdict {
	agents := newAgents(rows)
	v := wire.EncryptionVerdict{Strict: len(agents) > 0}
	pools := poolsOf(agents)
	for _, p := range pools {
		v.Ladders = append(v.Ladders, p.judge())
		v.Damage = append(v.Damage, p.damage()...)
	}
	r := &rpcTraffic{agents: agents, now: now}
	v.Ladders = append(v.Ladders, r.judge())
	v.Damage = append(v.Damage, r.damage()...)
	apart, rest := troubles(agents, v.Damage)
	v.Damage = append(v.Damage, apart...)
	v.Warnings = append(warnings(agents, v.Damage, now), rest...)

	for i := range agents {
		if !agents[i].strict() {
			v.Strict = false
		}
	}
	v.Strict = v.Strict && len(v.Damage) == 0
	if !v.Strict {
		v.Weakest = weakest(agents, v.Damage)
	}
	for i := range agents {
		if a := &agents[i]; a.silent() {
			v.Silent = append(v.Silent, a.finding("%s", a.silentReason()))
			v.Strict = false
		}
	}
	v.Damage, v.Warnings, v.Silent = bounded(v.Damage), bounded(v.Warnings), bounded(v.Silent)
	v.WithoutPostQuantum = r.withoutPostQuantum()
	for i := range v.Ladders {
		v.Ladders[i].Blocks = bounded(v.Ladders[i].Blocks)
	}
	return v
}

// newAgents returns the agents of rows, sorted by datacenter and name.
func newAgents(rows []wire.EncryptionRow) (agents []agent) {
	for i := range rows {
		r := &rows[i]
		a := agent{EncryptionRow: r, alive: r.Node != "" && r.Status != "failed", rpc: tlsutil.ParsePosture(r.RPC), asked: r.Report != nil}
		a.refuses = r.RefusesRPC || a.rpc == tlsutil.Strict
		// No agent dials a client, so verify_incoming has no effect there.
		if !r.Server && a.rpc == tlsutil.Sending {
			a.rpc = tlsutil.Strict
		}
		agents = append(agents, a)
	}
	slices.SortStableFunc(agents, func(a, b agent) int {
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
func weakest(agents []agent, damage []wire.EncryptionFinding) string {
	if len(agents) == 0 {
		return "no agent is known"
	}
	a := &agents[0]
	for i := range agents {
		if slices.Compare(agents[i].standing(damage), a.standing(damage)) < 0 {
			a = &agents[i]
		}
	}
	switch {
	case a.Node == "":
		return a.name() + ", which could not be asked" // another finding has the reason
	case a.Gossip == "" && a.RPC == "":
		return a.name() + ": " + cmp.Or(a.Note, "it does not report its encryption")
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
func (a *agent) silentReason() string {
	if a.Note != "" {
		return a.Note
	}
	return "it does not report its encryption"
}

// describeRecent describes s, and returns true if it happened within recent.
func describeRecent(s *wire.EncryptionSeen) (string, bool) {
	if s == nil || s.AgoSeconds > int64(recent/time.Second) {
		return "", false
	}
	text := "recently"
	if s.AgoSeconds >= 0 {
		text = fmt.Sprintf("%d s ago", s.AgoSeconds)
	}
	if s.From != "" {
		text += " from " + s.From
	}
	return text, true
}

// plaintextFinding says that the agent has accepted plaintext within recent: from whom, when,
// and for how long that counts. traffic is gossip or RPC. It returns false if there was none.
func (a *agent) plaintextFinding(s *wire.EncryptionSeen, traffic string, known []agent) (f wire.EncryptionFinding, found bool) {
	if _, found = describeRecent(s); !found {
		return f, false
	}
	from, ago := "an agent", "recently"
	if s.From != "" {
		from = s.From
		at := slices.DeleteFunc(slices.Clone(known), func(o agent) bool { return o.Node == "" || o.host() != s.From })
		if len(at) == 1 { // behind NAT, several agents may have one address
			from = at[0].Node + " (" + s.From + ")"
		}
	}
	if s.AgoSeconds >= 0 {
		ago = fmt.Sprintf("%d s ago", s.AgoSeconds)
	}
	f = a.finding("it got plaintext %s %s from %s", traffic, ago, from)
	f.EndsInSeconds = int64(recent/time.Second) + 1 - max(s.AgoSeconds, 0)
	return f, true
}

// agentNames returns the names of the agents as a phrase. It shortens long lists.
func agentNames(list []*agent) string {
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
func troubles(agents []agent, damage []wire.EncryptionFinding) (apart, rest []wire.EncryptionFinding) {
	for i := range agents {
		a := &agents[i]
		if a.Report == nil {
			continue
		}
		for _, t := range a.Report.Troubles {
			when, ok := describeRecent(t.Last)
			if !ok {
				continue
			}
			known := slices.ContainsFunc(agents, func(o agent) bool { return o.host() == t.Peer && o.broken(damage) })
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

// warnings returns problems that are not damage.
func warnings(agents []agent, damage []wire.EncryptionFinding, now time.Time) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	var rows []wire.EncryptionRow
	for i := range agents {
		rows = append(rows, *agents[i].EncryptionRow)
	}
	clock := UsualTime(rows, now)
	for i := range agents {
		a := &agents[i]
		if left := a.CertNotAfter.Sub(now); a.CertNotAfter.IsZero() {
			// The agent has no certificate.
		} else if left < 0 {
			out = append(out, a.finding("its certificate expired on %s", day(a.CertNotAfter)))
		} else if left < Thresholds(a.EncryptionRow).Soon() && !a.CertIssued {
			out = append(out, a.finding("its certificate expires in %s, on %s", plural.Count(DaysLeft(a.CertNotAfter, now), "day"), day(a.CertNotAfter)))
		}
		if a.rpc > tlsutil.Ready && !a.VerifyServerHostname {
			out = append(out, a.finding("it does not verify servers' host names (verify_server_hostname), so somebody with a client's certificate can pretend to be a server"))
		}
		if !a.alive && a.Node != "" && !a.strict() {
			switch {
			case a.Gossip == "":
				out = append(out, a.finding("it is down, and its encryption is unknown: force-leave it if it does not come back"))
			case a.broken(damage):
				out = append(out, a.finding("other agents see it as down, but it may be running: repair what is broken, and force-leave it only if it does not come back then"))
			default:
				out = append(out, a.finding("it is down, and last reported gossip %s, RPC %s: force-leave it if it does not come back", a.Gossip, cmp.Or(a.RPC, "unknown")))
			}
		}
		if a.PlainAPI {
			at := "to the network"
			if a.Report != nil && len(plainAPI(a.Report)) > 0 {
				at = "on " + strings.Join(plainAPI(a.Report), ", ")
			}
			out = append(out, a.finding("it serves the API in plaintext %s: set addresses.http (or client_addr) to 127.0.0.1, or ports.http = -1 with ports.https", at))
		}
		if a.Report == nil {
			continue
		}
		if off := a.Report.Clock.Sub(clock); !a.Report.Clock.IsZero() && off.Abs() > clockOff {
			out = append(out, a.finding("its clock is %s off, so it may accept expired certificates, or refuse valid ones", off.Abs().Round(time.Second)))
		}
		for _, c := range a.Report.Certificates {
			if c.Kind == "rpc" || c.NotAfter.IsZero() {
				continue
			}
			what := map[string]string{"https": "its certificate for HTTPS", "ca": "a CA that it trusts", "peer": "a certificate that a peer has shown"}[c.Kind]
			if what == "" {
				continue
			}
			if left := c.NotAfter.Sub(now); left < 0 {
				out = append(out, a.finding("%s expired on %s", what, day(c.NotAfter)))
			} else if left < Thresholds(a.EncryptionRow).Soon() && !c.Issued {
				out = append(out, a.finding("%s expires in %s, on %s", what, plural.Count(DaysLeft(c.NotAfter, now), "day"), day(c.NotAfter)))
			}
		}
	}
	return out
}

// UsualTime returns the time by the clocks of most agents. It returns now unless most of them agree on another
// time: then the clock of this machine is wrong.
func UsualTime(rows []wire.EncryptionRow, now time.Time) time.Time {
	var offs []time.Duration
	for i := range rows {
		if r := rows[i].Report; r != nil && !r.Clock.IsZero() {
			offs = append(offs, r.Clock.Sub(now))
		}
	}
	if len(offs) < 3 {
		return now
	}
	slices.Sort(offs)
	usual, agree := offs[len(offs)/2], 0
	for _, off := range offs {
		if (off - usual).Abs() <= clockOff {
			agree++
		}
	}
	if usual.Abs() <= clockOff || agree <= len(offs)/2 {
		return now
	}
	return now.Add(usual)
}

func day(t time.Time) string { return t.UTC().Format("2006-01-02") }

// Thresholds returns when the certificates of an agent are worth a warning. Each agent has its own.
func Thresholds(r *wire.EncryptionRow) tlsutil.Thresholds {
	t := tlsutil.DefaultThresholds()
	if r.Report != nil && r.Report.Thresholds != nil {
		t.WarningDays, t.CriticalDays = r.Report.Thresholds.WarningDays, r.Report.Thresholds.CriticalDays
	}
	return t
}

// DaysLeft returns the number of whole days until t. It is negative once t has passed.
func DaysLeft(t, now time.Time) int {
	left := t.Sub(now)
	days := int(left / (24 * time.Hour))
	if left < 0 && left%(24*time.Hour) != 0 {
		days--
	}
	return days
}

package encryption

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Survey says how far the agents of a cluster are before lictor secure changes their encryption, and what would stop
// the change on its way.
type Survey struct {
	All             []wire.EncryptionRow // also of those for which the others will not wait
	Agents          []wire.EncryptionRow
	Lowest, Highest wire.SecureStep // that agents have reached
	Obstacles       []Obstacle      // never nil
}

// Obstacle is something that would stop a change of the encryption on its way.
type Obstacle struct{ Node, Datacenter, Why, Fix string }

func (o Obstacle) String() string {
	text := o.Why
	if o.Fix != "" { // otherwise Why says it
		text += ". " + o.Fix
	}
	return FindingText(wire.EncryptionFinding{Node: o.Node, Datacenter: o.Datacenter, Why: text})
}

// NewSurvey returns what rows say about the cluster. except are the agents for which the others will not wait.
func NewSurvey(rows []wire.EncryptionRow, except []string, now time.Time) *Survey {
	f := &Survey{All: rows, Lowest: wire.SecureStrict, Highest: wire.SecurePlain, Obstacles: []Obstacle{}}
	known := surroundings{servers: map[string]bool{}, cas: map[string]string{}, now: now, clock: "the one here"}
	if usual := usualTime(rows, now); !usual.Equal(now) {
		known.now, known.clock = usual, "those of most agents"
	}
	for _, r := range rows {
		if host, _, err := net.SplitHostPort(r.Address); err == nil && r.Server {
			known.servers[host] = true
		}
		if r.Report != nil && r.Report.CAKey != "" {
			known.cas[r.Datacenter] = r.Report.CAKey
		}
	}
	for _, r := range rows {
		if r.Node == "" && r.Datacenter == "" || slices.Contains(except, r.Node) && r.Node != "" {
			continue
		}
		if r.Node != "" {
			f.Agents = append(f.Agents, r)
			f.Lowest, f.Highest = min(f.Lowest, completedStep(&r)), max(f.Highest, stepOf(&r))
		}
		if why, fix := obstacle(&r, known); why != "" {
			f.Obstacles = append(f.Obstacles, Obstacle{r.Node, r.Datacenter, why, fix})
		}
	}
	return f
}

// stepOf returns the step that an agent has taken, by its postures.
func stepOf(r *wire.EncryptionRow) wire.SecureStep {
	return cmp.Or(wire.ParseSecureStep(newAgent(r).lowest().String()), wire.SecurePlain)
}

// completedStep is stepOf, except for an agent that still has to get a certificate that says what it is.
func completedStep(r *wire.EncryptionRow) wire.SecureStep {
	if namesNoRole(r) {
		return wire.SecurePlain
	}
	return stepOf(r)
}

// CommonStep returns the highest step that all members have completed, as they announce it in gossip. Agents of
// another program do not count: nobody lowers the others because of them.
func CommonStep(list []serf.Member) wire.SecureStep {
	step := wire.SecureStrict
	for _, r := range Announced(list) {
		if r.Source == wire.EncryptionFromTag {
			step = min(step, completedStep(&r))
		}
	}
	return step
}

// namesNoRole reports whether the certificate of an agent says neither that it is a server nor that it is a
// client, like those of a company's CA.
func namesNoRole(r *wire.EncryptionRow) bool { return r.Certificate == tlsutil.RoleNone.String() }

// surroundings is what obstacle has to know of the other agents.
type surroundings struct {
	servers map[string]bool   // addresses of all servers
	cas     map[string]string // fingerprint of the CA that signs new certificates, by datacenter
	now     time.Time
	clock   string // whose clock says now
}

// trusted reports whether an agent accepts the certificates that the servers issue.
func (s surroundings) trusted(r *wire.EncryptionRow) bool {
	trusts := r.TrustsCA(s.cas[r.Datacenter])
	return trusts != nil && *trusts
}

// obstacle says why the cluster would have to wait for an agent, or for a datacenter that could not be
// asked, and what to do. It returns "" if it would not.
func obstacle(r *wire.EncryptionRow, known surroundings) (why, fix string) {
	name := wire.ShellArgument(r.Node)
	leaveOut := "or leave it out: -except=" + wire.ShellWord(r.Node)
	switch {
	case r.Source == wire.EncryptionUnreachable && r.Node == "":
		return r.Note, "Connect it again, or the others wait before the first step that would cut it off"
	case r.Source == wire.EncryptionUnreachable:
		return "", "" // the row of the datacenter says it
	case r.Status == "failed":
		return "it is down", "Start it, remove it (lictor force-leave -prune " + name + "), " + leaveOut
	case r.Source == wire.EncryptionFromNothing:
		return "it is an agent of another program or of an older version, which cannot be told what to do",
			"Replace it by Lictor, " + leaveOut
	case r.Report == nil:
		return "it has not answered", "See its log, " + leaveOut
	case !r.Report.Clock.IsZero() && tlsutil.DescribeClock(r.Report.Clock, known.now) != "":
		return fmt.Sprintf("its clock is %s %s, so certificates would not stay valid there", tlsutil.DescribeClock(r.Report.Clock, known.now), known.clock),
			"Set the clock that is wrong, " + leaveOut
	case r.Certificate != "" && !r.CertIssued && (stepOf(r) < wire.SecureStrict || namesNoRole(r)) && !known.trusted(r):
		return "it has a certificate that was made by hand, and does not trust the CA of the cluster", "Let the servers use the same CA: lictor authority import CA.pem CA-key.pem. If you do not have its key, let the agents also trust the cluster's CA: lictor authority create"
	}
	for _, t := range r.Report.Troubles {
		if t.Traffic == "rpc" && !t.Accepted && known.servers[t.Peer] && t.Last != nil && t.Last.AgoSeconds < 60 {
			return fmt.Sprintf("it cannot call the server at %s: %s", t.Peer, t.Reason), "Let it reach port 8300 of all servers"
		}
	}
	return "", ""
}

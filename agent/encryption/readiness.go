package encryption

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Readiness describes a cluster before lictor secure changes its encryption: the steps that its agents have reached, and the obstacles
// that would stop the change.
type Readiness struct {
	All             []wire.EncryptionRow // one row for each agent, and for each datacenter that could not be asked
	Agents          []wire.EncryptionRow // the rows of agents, without those named in -except
	Lowest, Highest wire.SecureStep      // the range of steps that Agents have reached
	Obstacles       []Obstacle           // never nil

	cas   map[string]string // as in clusterFacts
	stuck []*agent          // live agents that are named in -except, and cannot take the steps
}

// Obstacle is something that would stop a change of the encryption, with the advice how to remove it.
type Obstacle struct{ Node, Datacenter, Why, Fix string }

func (o Obstacle) String() string {
	text := o.Why
	if o.Fix != "" { // otherwise Why says it
		text += ". " + o.Fix
	}
	return FindingText(wire.EncryptionFinding{Node: o.Node, Datacenter: o.Datacenter, Why: text})
}

// NewReadiness returns what rows say about the cluster. The change will not wait for the agents in exceptedNames.
func NewReadiness(rows []wire.EncryptionRow, exceptedNames []string, now time.Time) *Readiness {
	f := &Readiness{All: rows, Lowest: wire.SecureStrict, Highest: wire.SecurePlain, Obstacles: []Obstacle{}}
	facts := clusterFacts{servers: map[string]bool{}, cas: map[string]string{}, referenceTime: now, clock: "the one here"}
	f.cas = facts.cas
	if usual := majorityTime(rows, now); !usual.Equal(now) {
		facts.referenceTime, facts.clock = usual, "those of most agents"
	}
	for _, r := range rows {
		if host, _, err := net.SplitHostPort(r.Address); err == nil && r.Server {
			facts.servers[host] = true
		}
		if r.Report != nil && r.Report.CAKey != "" {
			facts.cas[r.Datacenter] = r.Report.CAKey
		}
	}
	for _, r := range rows {
		if r.Node == "" && r.Datacenter == "" { // the row only says that it is unknown whether there are other datacenters
			continue
		}
		if isLeftOut(&r, exceptedNames) {
			a := newAgent(&r)
			if why, _ := findObstacle(&r, facts); why != "" && a.alive {
				f.stuck = append(f.stuck, a)
			}
			continue
		}
		if r.Node != "" {
			f.Agents = append(f.Agents, r)
			f.Lowest, f.Highest = min(f.Lowest, completedStep(&r)), max(f.Highest, stepOf(&r))
		}
		if why, fix := findObstacle(&r, facts); why != "" {
			f.Obstacles = append(f.Obstacles, Obstacle{r.Node, r.Datacenter, why, fix})
		}
	}
	return f
}

// AddAway makes the obstacles agree with what the leader of a datacenter will do. leaderAway is that leader's list of the agents that are
// away: they are down, but still belong to the cluster. Such an agent is an obstacle unless it will take the missed steps when it is back.
//
// The rows come from the gossip of another agent, which may have other failed members than the leader. AddAway returns those that are not
// in leaderAway. The change does not wait for them, so they are no obstacles, but the operator must hear of them.
func (f *Readiness) AddAway(dc string, leaderAway []wire.AwayAgent, exceptedNames []string, target wire.SecureStep) (others []wire.AwayAgent) {
	isAway := map[string]bool{} // by name in lower case
	for _, a := range leaderAway {
		isAway[wire.Fold(a.Node)] = true
	}
	for i := range f.All {
		if r := &f.All[i]; r.Datacenter == dc && r.IsAway() && !isAway[wire.Fold(r.Node)] {
			isAway[wire.Fold(r.Node)] = true
			others = append(others, wire.AwayAgent{Node: r.Node, Datacenter: dc, Server: r.Server, CatchesUp: r.CertIssued})
		}
	}
	f.Obstacles = slices.DeleteFunc(f.Obstacles, func(o Obstacle) bool { return o.Datacenter == dc && isAway[wire.Fold(o.Node)] })
	lowersEncryption := target < f.Highest
	for _, a := range leaderAway {
		canRejoin := a.CatchesUp || a.Adopts // it has a certificate from the cluster, or gets one when it is back
		followsLater := canRejoin && !lowersEncryption
		if !followsLater && !slices.Contains(exceptedNames, a.Node) {
			why, fix := downObstacle(a.Node)
			f.Obstacles = append(f.Obstacles, Obstacle{a.Node, dc, why, fix})
		}
	}
	return others
}

// downObstacle returns the result of findObstacle for an agent that is down.
func downObstacle(node string) (why, fix string) {
	remove := "lictor force-leave -prune " + shell.Argument(node)
	return "it is down", "Start it, remove it (" + remove + "), or leave it out: -except=" + shell.Word(node)
}

// isLeftOut returns whether exceptedNames has the agent, or its datacenter if that does not answer.
func isLeftOut(r *wire.EncryptionRow, exceptedNames []string) bool {
	if r.Source == wire.EncryptionUnreachable && slices.Contains(exceptedNames, r.Datacenter) {
		return true
	}
	return r.Node != "" && slices.Contains(exceptedNames, r.Node)
}

// NotKnownAt returns the names of the agents that have sent no fresh report, or whose completed step differs from step. Agents
// named in -except count too. It returns "" if there are none.
func (f *Readiness) NotKnownAt(step wire.SecureStep) string {
	others := filter(newAgents(f.All), func(a *agent) bool { return !a.current || completedStep(a.EncryptionRow) != step })
	return agentNames(others)
}

// stepOf returns the step that an agent has taken: the lowest of its postures (levels of encryption) for gossip and RPC.
func stepOf(r *wire.EncryptionRow) wire.SecureStep {
	return cmp.Or(wire.ParseSecureStep(newAgent(r).lowest().String()), wire.SecurePlain)
}

// completedStep is like stepOf, but an agent whose certificate names no role counts as plain: it still needs a new certificate.
func completedStep(r *wire.EncryptionRow) wire.SecureStep {
	if namesNoRole(r) {
		return wire.SecurePlain
	}
	return stepOf(r)
}

// CommonStep returns the highest step that all members have completed, according to their gossip tags. Agents of another program do
// not count, so that they never lower the cluster's step.
func CommonStep(list []serf.Member) wire.SecureStep {
	step := wire.SecureStrict
	for _, r := range Announced(list) {
		if r.Source == wire.EncryptionFromTag {
			step = min(step, completedStep(&r))
		}
	}
	return step
}

// ReportedStep is like CommonStep, for the rows of the live agents. A client agent that has not answered is judged by its tag, which
// may show too low a step. If such a tag has lowered the result, silentAgent names that agent. Otherwise it is "".
func ReportedStep(rows []wire.EncryptionRow) (step wire.SecureStep, silentAgent string) {
	step, certainStep := wire.SecureStrict, wire.SecureStrict // certainStep leaves out the tags of client agents
	for i := range rows {
		r := &rows[i]
		if r.IsAway() || r.Source == wire.EncryptionFromNothing {
			continue
		}
		completed := completedStep(r)
		if r.Server || r.Report != nil {
			certainStep = min(certainStep, completed)
		}
		if completed < step {
			step, silentAgent = completed, r.Node
		}
	}
	if step == certainStep {
		return step, ""
	}
	return step, silentAgent
}

// namesNoRole reports whether the certificate of an agent says neither that it is a server nor that it is a
// client, like those of a company's CA.
func namesNoRole(r *wire.EncryptionRow) bool { return r.Certificate == tlsutil.RoleNone.String() }

// clusterFacts has the facts about the cluster that findObstacle needs.
type clusterFacts struct {
	servers       map[string]bool   // addresses of all servers
	cas           map[string]string // fingerprint of the CA that signs new certificates, by datacenter
	referenceTime time.Time         // the clocks of the agents are compared with it
	clock         string            // names the source of referenceTime in messages
}

// trustsClusterCA reports whether an agent is known to accept the certificates that the servers issue.
func (s clusterFacts) trustsClusterCA(r *wire.EncryptionRow) bool {
	trusts := r.TrustsCA(s.cas[r.Datacenter]) // nil if that is unknown
	return trusts != nil && *trusts
}

// trustClusterCA is the advice for an agent that does not trust the CA from which the servers issue certificates.
const trustClusterCA = "Make the servers use the same CA: lictor authority import CA.pem CA-key.pem. " +
	"If you do not have its key, make the agents also trust the cluster's CA: lictor authority create"

// RequireClusterCA adds the obstacles of a change for which the servers may issue certificates, as they may for each one that lowers nothing.
// Agents that have no step left must then trust the cluster's CA too: those with a manually created certificate, and, if a server has
// one from another CA, all that verify the servers, such as clients with auto_encrypt.
func (f *Readiness) RequireClusterCA() {
	hasForeignServer := map[string]bool{} // by datacenter
	for _, r := range f.Agents {
		if r.Server && r.CA != "" && r.CA != f.cas[r.Datacenter] {
			hasForeignServer[r.Datacenter] = true
		}
	}
	for _, r := range f.Agents {
		ca := f.cas[r.Datacenter]
		distrusts := ca != "" && len(r.Trusts) > 0 && !slices.Contains(r.Trusts, ca)
		mustTrust := (r.Certificate != "" && !r.CertIssued) || hasForeignServer[r.Datacenter]
		isNamed := func(o Obstacle) bool { return o.Node == r.Node && o.Datacenter == r.Datacenter }
		if distrusts && mustTrust && !slices.ContainsFunc(f.Obstacles, isNamed) {
			f.Obstacles = append(f.Obstacles, Obstacle{r.Node, r.Datacenter, "it does not trust the cluster's CA", trustClusterCA})
		}
	}
}

// findObstacle says why the cluster would have to wait for an agent, or for a datacenter that could not be
// asked, and what to do. It returns "" if the cluster would not have to wait.
func findObstacle(r *wire.EncryptionRow, facts clusterFacts) (why, fix string) {
	leaveOut := "or leave it out: -except=" + shell.Word(r.Node)
	hasManualCertificate := r.Certificate != "" && !r.CertIssued
	needsClusterCA := stepOf(r) < wire.SecureStrict || namesNoRole(r)
	switch {
	case r.Source == wire.EncryptionUnreachable && r.Note == members.NotTakenOver && r.Node == "":
		return r.Note, "Finish its takeover (lictor takeover), or the other datacenters will wait before the first step that would cut it off"
	case r.Source == wire.EncryptionUnreachable && r.Node == "":
		return r.Note, "Reconnect it, or the other datacenters will wait before the first step that would cut it off"
	case r.Source == wire.EncryptionUnreachable:
		return "", "" // the row of the agent's datacenter gives the obstacle, in the case above
	case r.Status == "failed":
		return downObstacle(r.Node)
	case r.Source == wire.EncryptionFromNothing:
		return "it runs another program or an older version, which the cluster cannot reconfigure",
			"Replace it with Lictor, " + leaveOut
	case r.Report == nil:
		return "it has not responded", "See its log, " + leaveOut
	case !r.Report.Clock.IsZero() && tlsutil.DescribeClock(r.Report.Clock, facts.referenceTime) != "":
		offset := tlsutil.DescribeClock(r.Report.Clock, facts.referenceTime)
		return fmt.Sprintf("its clock is %s %s, so certificates would not stay valid there", offset, facts.clock),
			"Fix whichever clock is wrong, " + leaveOut
	case hasManualCertificate && needsClusterCA && !facts.trustsClusterCA(r):
		return "it has a manually created certificate, and does not trust the cluster's CA", trustClusterCA
	}
	for _, t := range r.Report.Troubles { // traffic with a peer that has failed because of encryption or identity
		isOutgoingRPC := t.Traffic == "rpc" && !t.Accepted
		isCallToServer := isOutgoingRPC && facts.servers[t.Peer]
		if isCallToServer && t.Last != nil && t.Last.AgoSeconds < 60 {
			return fmt.Sprintf("it cannot call the server at %s: %s", t.Peer, t.Reason), "Allow it to reach port 8300 on all servers"
		}
	}
	return "", ""
}

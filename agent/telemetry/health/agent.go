package health

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// Agent is what an agent observes about itself. Of a client agent, the leader knows only the names of the symptoms.
type Agent struct {
	Name     string
	Symptoms []Observation
	Refusals []Refusal
}

// Symptom is a fault that an agent finds in itself. Its value stands in a gossip tag, so it is short, and never changes.
type Symptom string

// The symptoms, apart from those of AtLimit.
const (
	Refused      Symptom = "tls"
	Disconnected Symptom = "rpc"
	OtherCluster Symptom = "cluster"
	Unsynced     Symptom = "sync"
	DeadToken    Symptom = "token"
	NotSaved     Symptom = "disk"
	Expired      Symptom = "expired"
	Expiring     Symptom = "expires"
	Overdue      Symptom = "renewal"
	CAExpiring   Symptom = "ca"
	ReloadFailed Symptom = "reload"
	ReloadWaits  Symptom = "waits"
)

// symptomRule is the problem for a symptom. NODE stands for the name of the agent.
type symptomRule struct {
	kind         wire.ProblemKind
	text, advice string
}

var symptomRules = map[Symptom]symptomRule{
	Refused: {wire.ProblemRefused,
		"RPC between NODE and all servers is refused, so its services are not updated in the catalog.",
		"Run lictor health on NODE to see which setting is wrong."},
	Disconnected: {wire.ProblemDisconnected,
		"Gossip with NODE works, but no server responds to its RPCs, so its services are not updated in the catalog.",
		"Check that NODE can reach the servers' RPC port (ports.server)."},
	OtherCluster: {wire.ProblemDisconnected,
		"NODE ignores these servers because it belongs to another cluster, so its services are missing from the catalog.",
		"Start the servers of that cluster. If they are gone for good, first restore its snapshot or backup here, and its clients follow: " +
			"lictor snapshot restore FILE. If you have none, stop NODE, delete data_dir/serf/cluster.json, and start it again."},
	Unsynced: {wire.ProblemUnsynced,
		"The servers reject services or checks from NODE, so they are missing from the catalog or out of date.",
		"Fix the token or the definition named in the log on NODE."},
	DeadToken: {wire.ProblemToken,
		"The servers do not recognize a token that NODE uses.",
		"Run lictor info on NODE to see which one. Replace it with lictor acl set-agent-token."},
	NotSaved: {wire.ProblemDataDir,
		"NODE cannot save its services and checks.",
		"Check the data_dir disk on NODE."},
	Expired: {wire.ProblemCertificate,
		"A certificate on NODE has expired.",
		askForTheLink},
	Expiring: {wire.ProblemExpiry,
		"A certificate on NODE expires soon.",
		askForTheLink},
	Overdue: {wire.ProblemRenewal,
		"NODE cannot renew its certificate.",
		"Fix the error that lictor health shows on NODE. The agent retries every few minutes, and works until its certificate expires."},
	CAExpiring: {wire.ProblemCAExpiry,
		"The cluster's CA on NODE expires within days, and the cluster stops when it does.",
		"Replace the CA before it expires: lictor authority rotate"},
	ReloadFailed: {wire.ProblemReload,
		"The last reload of NODE has failed, so it does not use its current files.",
		"Fix the error that lictor health shows on NODE, and run lictor reload there."},
	ReloadWaits: {wire.ProblemReload,
		"No server accepts the new TLS files or settings of NODE, so it keeps the old ones and repeats its reload.",
		"If you are changing the CA, give the servers their new files. Otherwise fix the error that lictor health shows on NODE."},
}

// askForTheLink is the advice for an agent that has only announced its symptom. A renewal does not help if a CA is the cause.
const askForTheLink = "Run lictor health on NODE to see whether the certificate or its CA is the cause, and what to do."

// Fixable is an Observation.Err that knows a better advice than the rule of its symptom.
type Fixable struct{ Detail, Fix string }

func (f Fixable) Error() string { return f.Detail }

// Observation is a symptom that an agent has.
type Observation struct {
	Symptom Symptom
	Since   time.Time
	Err     error
}

// Refusal is gossip or RPC with a peer that fails because of encryption or identity.
type Refusal struct {
	wire.EncryptionTrouble
	// Alive and Failed are the status of the member at the peer's address. Both are false if there is none, or it has left.
	Alive, Failed bool
	// SaysItWorks means that the member would report it if its own calls were refused, and does not.
	SaysItWorks bool
}

func (r Refusal) isRPC() bool { return r.Traffic == "rpc" }

// Isolates reports whether all calls of the agent to its servers are refused.
func (r Refusal) Isolates() bool { return r.Apart && r.isRPC() }

// harmsMember reports whether a member cannot work because of the refusal. Otherwise the traffic may come from another program on the
// member's machine.
func (r Refusal) harmsMember() bool {
	if !r.isRPC() {
		return r.Failed || r.Apart && r.Node != ""
	}
	isIncoming := r.Accepted
	return r.Alive && !(isIncoming && r.SaysItWorks)
}

// Problems returns the problems of the agent, and of the peers that it cannot talk to.
func (a Agent) Problems() (found wire.Problems) {
	for _, r := range a.Refusals {
		found = append(found, a.refusalProblem(r))
	}
	named := strings.NewReplacer("NODE", a.Name)
	for _, o := range a.Symptoms {
		if rule, known := o.Symptom.rule(); known {
			advice := named.Replace(rule.advice)
			if f, ok := errors.AsType[Fixable](o.Err); ok {
				advice = "For " + a.Name + ": " + f.Fix + "."
			}
			found = append(found, wire.Problem{
				Kind: rule.kind, Node: a.Name, Limit: string(o.Symptom.limit()), Since: timestamp(o.Since), Detail: errorText(o.Err),
				Text: named.Replace(rule.text), Advice: advice,
			})
		}
	}
	return Merge(found)
}

func (a Agent) refusalProblem(r Refusal) wire.Problem {
	p := wire.Problem{
		Kind: wire.ProblemRefused, Node: r.Node, Others: []string{a.Name},
		Detail: strings.TrimRight(strings.TrimSuffix(r.Reason, r.Fix), ":;. "),
		Advice: "Run lictor encryption status.",
	}
	if r.Fix != "" { // it speaks of "this agent" and "the peer"
		p.Advice = a.Name + advises + r.Fix
	}
	traffic := strings.NewReplacer("rpc", "RPC").Replace(r.Traffic)
	switch {
	case r.Isolates():
		p.Node, p.Others = a.Name, nil
		p.Text = strings.ReplaceAll(symptomRules[Refused].text, "NODE", a.Name)
	case r.harmsMember() && r.Node != a.Name:
		p.Text = fmt.Sprintf("The %s traffic between %s and %s is refused.", traffic, r.Node, a.Name)
	default:
		p.Kind, p.Address = wire.ProblemOutsider, r.Peer
		p.Text = fmt.Sprintf("The %s traffic between %s and a program at %s is refused.", traffic, a.Name, r.Peer)
	}
	return p
}

const advises = " advises: "

// withRefusal gives the problem of an agent that reaches no server the cause and the advice of a refusal. own has the problems of that
// agent, and concernsServers selects among them.
func withRefusal(cutOff wire.Problem, own wire.Problems, concernsServers func(wire.Problem) bool) wire.Problem {
	for _, p := range own {
		isRefusal := p.Kind == wire.ProblemRefused || p.Kind == wire.ProblemOutsider
		if _, fix, hasFix := strings.Cut(p.Advice, advises); isRefusal && hasFix && concernsServers(p) {
			cutOff.Detail, cutOff.Advice = p.Detail, "Its traffic is refused: "+fix
			break
		}
	}
	return cutOff
}

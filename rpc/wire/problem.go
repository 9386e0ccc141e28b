package wire

import (
	"cmp"
	"slices"
	"strings"
)

// Problem is something that is broken in a cluster, or at risk. Agents derive problems from what they have in memory, because the
// catalog may not be writable.
type Problem struct {
	Kind     ProblemKind
	Severity Severity `json:",omitempty" codec:",omitempty"`
	// The place of the problem is an agent (Node), another Datacenter, or the Address of a peer. All are "" if it is the whole cluster.
	Node                string `json:",omitempty"`
	Datacenter, Address string `json:",omitempty" codec:",omitempty"`
	// Limit is the name of the limit, for ProblemLimit and ProblemOverLimit.
	Limit string `json:",omitempty" codec:",omitempty"`
	// Since is when the problem began or, if that is unknown, when it was first seen, in RFC 3339. Text may contain it.
	Since string `json:",omitempty" codec:",omitempty"`
	// More means that the list leaves out further problems of this kind.
	More bool `json:",omitempty" codec:",omitempty"`
	// Others has all other agents that Text and Advice name.
	Others []string `json:",omitempty"`
	// StopsWrites means that writes through the asked agent fail.
	StopsWrites bool `json:",omitempty"`
	// Text says what is wrong, and Advice what to do. Both are whole sentences, and do not change while the problem lasts.
	Text, Advice string
	// Detail is the error behind the problem. It may name files and addresses, so only operators get it.
	Detail string `json:",omitempty"`
}

// ProblemID is the same for all descriptions of one problem.
type ProblemID struct {
	kind                             ProblemKind
	node, datacenter, address, limit string
}

// ID returns the kind and the place of the problem.
func (p Problem) ID() ProblemID { return ProblemID{p.Kind, p.Node, p.Datacenter, p.Address, p.Limit} }

// Severity says whether a Problem makes a cluster unhealthy.
type Severity string

// The values of Severity.
const (
	SeverityCritical Severity = "critical"
	SeverityNotice   Severity = "notice" // the cluster works, but is at risk
)

// IsNotice reports whether the cluster counts as healthy despite p.
func (p Problem) IsNotice() bool { return cmp.Or(p.Severity, p.Kind.Severity()) == SeverityNotice }

// ProblemKind names a kind of Problem for programs. It is also the label of the gauge server.problem.
type ProblemKind string

// ProblemKinds has a general sentence for each kind. The sentence names no server, so every caller may see it.
var ProblemKinds = map[ProblemKind]string{}

func problemKind(kind ProblemKind, text string) ProblemKind {
	ProblemKinds[kind] = text
	return kind
}

// The kinds of problems.
var (
	ProblemNoServer     = problemKind("no-server", "This agent does not know any server.")
	ProblemUnreachable  = problemKind("unreachable", "This agent cannot reach any server.")
	ProblemNoLeader     = problemKind("no-leader", "There is no leader.")
	ProblemCutOff       = problemKind("cut-off", "The responding server is cut off from other servers.")
	ProblemNoMajority   = problemKind("no-majority", "The leader cannot reach a majority of the servers.")
	ProblemNotReady     = problemKind("not-ready", "The new leader has not committed and applied its log yet.")
	ProblemStalled      = problemKind("stalled", "The leader is not committing pending writes.")
	ProblemDisk         = problemKind("disk", "A server cannot write its log.")
	ProblemDiskFull     = problemKind("disk-full", "The servers' disks are full.")
	ProblemDiskLow      = problemKind("disk-low", "A server's disk is nearly full.")
	ProblemSilent       = problemKind("silent", "A server is not responding to the leader.")
	ProblemGossip       = problemKind("gossip", "A server's gossip does not reach the other servers.")
	ProblemTwoClusters  = problemKind("two-clusters", "The datacenter contains servers from another cluster.")
	ProblemKeptOut      = problemKind("kept-out", "The leader has not added a server to the cluster.")
	ProblemBehind       = problemKind("behind", "A server is falling behind the leader.")
	ProblemDataDiffers  = problemKind("data-differs", "Servers have different data.")
	ProblemEviction     = problemKind("eviction", "An eviction is not finished, or has left a way in.")
	ProblemConsulCA     = problemKind("consul-ca", "The CA inherited from Consul is expiring, or the primary datacenter has replaced it.")
	ProblemLost         = problemKind("lost", "A server is down without having left.")
	ProblemBackup       = problemKind("backup", "A backup is overdue.")
	ProblemUnprotected  = problemKind("unprotected", "A server protects the data less than the others.")
	ProblemAudit        = problemKind("audit", "An agent cannot write its audit log, and refuses all requests.")
	ProblemSlowWrites   = problemKind("slow-writes", "Each write takes more than a second.")
	ProblemDatacenter   = problemKind("datacenter", "Another datacenter is not responding.")
	ProblemReplication  = problemKind("replication", "Policies and tokens are not replicating from the primary datacenter.")
	ProblemRefused      = problemKind("refused", "Gossip or RPC with a member is refused.")
	ProblemDisconnected = problemKind("disconnected", "A client agent gossips, but reaches no server.")
	ProblemUnsynced     = problemKind("unsynced", "The servers refuse an agent's services or checks.")
	ProblemToken        = problemKind("token", "The servers do not recognize an agent's token.")
	ProblemDataDir      = problemKind("data-dir", "An agent cannot save its services and checks.")
	ProblemLimit        = problemKind("limit", "An agent refuses requests because of a limit.")
	ProblemCertificate  = problemKind("certificate", "An agent's certificate has expired.")
	ProblemCAExpiry     = problemKind("ca-expiry", "The cluster's CA expires within days.")
	ProblemStranded     = problemKind("stranded", "A member needs a join token to follow the servers.")

	ProblemNoSpare          = problemKind("no-spare", "The cluster stops if one more server fails.")
	ProblemElections        = problemKind("elections", "The leader changes often.")
	ProblemExpiry           = problemKind("expiry", "An agent's certificate expires soon.")
	ProblemRenewal          = problemKind("renewal", "The renewal of an agent's certificate is overdue.")
	ProblemReload           = problemKind("reload", "An agent's last reload has failed.")
	ProblemOutsider         = problemKind("outsider", "Gossip or RPC with a non-member is refused.")
	ProblemOverLimit        = problemKind("over-limit", "An agent has refused a request that exceeds a limit.")
	ProblemBackupsGone      = problemKind("backups-gone", "The leader has found none of the earlier backups.")
	ProblemConsulKey        = problemKind("consul-key", "The cluster or its programs use Consul's CA, whose key is in snapshots.")
	ProblemStolenCA         = problemKind("stolen-ca", "Programs may still trust a CA whose key was stolen.")
	ProblemCrossSignature   = problemKind("cross-signature", "Programs that trust an earlier CA will stop working when its cross-signature ends.")
	ProblemTakeoverDeadline = problemKind("takeover-deadline", "The takeover must be finished before the intermediate CA expires.")
	ProblemJoinToken        = problemKind("join-token", "A join token for a fleet expires soon.")
	ProblemAbsent           = problemKind("absent", "A member has been down for so long that it will soon need a join token.")
	ProblemKeyRotation      = problemKind("key-rotation", "The scheduled rotation of the gossip key is overdue.")
)

// Severity returns the severity of all problems of this kind.
func (k ProblemKind) Severity() Severity {
	switch k {
	case ProblemNoSpare, ProblemElections, ProblemExpiry, ProblemRenewal, ProblemOutsider, ProblemOverLimit, ProblemConsulKey,
		ProblemTakeoverDeadline, ProblemReload, ProblemBackupsGone:
		return SeverityNotice
	case ProblemJoinToken, ProblemAbsent, ProblemKeyRotation: // reminders of a time that the operator has chosen
		return SeverityNotice
	case ProblemStolenCA, ProblemCrossSignature:
		return SeverityNotice
	}
	return SeverityCritical
}

// Problems is a list of problems.
type Problems []Problem

// ServerProblems is the reply of Health.Servers.
type ServerProblems struct {
	Problems Problems
	Notices  Problems `codec:",omitempty"`
	QueryMeta
}

// Split separates the notices from the other problems. Each reply has a field for each, so that a program can take every entry
// of Problems for a failure.
func (ps Problems) Split() (critical, notices Problems) {
	for _, p := range ps {
		if p.IsNotice() {
			notices = append(notices, p)
		} else {
			critical = append(critical, p)
		}
	}
	return critical, notices
}

// StopWrites reports whether one of the problems makes writes fail.
func (ps Problems) StopWrites() bool {
	return slices.ContainsFunc(ps, func(p Problem) bool { return p.StopsWrites })
}

// WithoutOwnField leaves out the problems that Failing also shows in a field of their own.
func (ps Problems) WithoutOwnField() Problems {
	kinds := []ProblemKind{ProblemLost, ProblemBackup, ProblemUnprotected, ProblemAudit}
	return slices.DeleteFunc(slices.Clone(ps), func(p Problem) bool { return slices.Contains(kinds, p.Kind) })
}

// LackLeader reports whether one of the problems means that no leader answers reads.
func (ps Problems) LackLeader() bool {
	kinds := []ProblemKind{ProblemNoLeader, ProblemCutOff, ProblemKeptOut, ProblemNoMajority, ProblemNotReady}
	return slices.ContainsFunc(ps, func(p Problem) bool { return p.StopsWrites && slices.Contains(kinds, p.Kind) })
}

// Sorted returns the problems in a new order: those that stop writes, the others by node name, and the notices. Of several
// problems with the same ID, only the first is kept.
func (ps Problems) Sorted() Problems {
	var stopping, others Problems
	seen := map[ProblemID]bool{}
	for _, p := range ps {
		switch {
		case seen[p.ID()]:
		case p.StopsWrites:
			stopping = append(stopping, p)
		default:
			others = append(others, p)
		}
		seen[p.ID()] = true
	}
	slices.SortStableFunc(others, func(a, b Problem) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Address, b.Address))
	})
	critical, notices := others.Split()
	return slices.Concat(stopping, critical, notices)
}

// For returns the problems as a caller may see them, and whether it has left out more than notices. Every caller learns that writes
// fail, but not the names of hidden servers. Only an operator gets the details.
func (ps Problems) For(mayReadNode func(node string) bool, isOperator bool) (visible Problems, hidSome bool) {
	isHidden := func(node string) bool { return node != "" && !mayReadNode(node) }
	for _, p := range ps {
		if !isOperator {
			p.Detail = ""
		}
		switch {
		case !isHidden(p.Node) && !slices.ContainsFunc(p.Others, isHidden):
			visible = append(visible, p)
		case p.StopsWrites:
			visible = append(visible, Problem{
				Kind: p.Kind, Severity: p.Severity, Since: p.Since, StopsWrites: true,
				Text: cmp.Or(ProblemKinds[p.Kind], "A server has a problem."),
				Advice: "To see more, ask with a token that has node:read for the servers. " +
					"If yours has that permission, this agent cannot check it: read the agent's log, or ask another server.",
			})
		case !p.IsNotice():
			hidSome = true
		}
	}
	return visible, hidSome
}

// ProblemHealth is the ID of the checks that SetProblems adds to Failing.Services. The catalog has no such check.
const ProblemHealth = "_problem"

// SetProblems sets f.Problems and f.Notices. It omits ProblemSilent for the servers in f.Lost (gone without a graceful leave), so call
// SetLost first. If there are problems without a field of their own, and Services has no entry for ConsulService, it adds one. So a
// program that reads only Nodes and Services does not consider the cluster healthy.
//
// If there is no leader, SetProblems removes the lost servers. Only a leader keeps their record up to date.
func (f *Failing) SetProblems(ps Problems) {
	if ps.LackLeader() {
		f.unsetLost()
	}
	ps = slices.DeleteFunc(ps.Sorted(), func(p Problem) bool { return p.Kind == ProblemSilent && f.Lost.includes(p.Node) })
	f.Problems, f.Notices = ps.Split()
	asChecks := f.Problems.WithoutOwnField()
	listed := slices.ContainsFunc(f.Services, func(s *FailingService) bool { return s.Service == ConsulService })
	if len(asChecks) == 0 || listed {
		return
	}
	servers := &FailingService{Service: ConsulService}
	for _, p := range asChecks {
		check := FailingCheck{
			Node: p.Node, CheckID: ProblemHealth, Name: "Servers", Status: HealthCritical, Output: p.Text, Notes: p.Advice,
		}
		servers.Trouble.Add(check, maxFailingChecks)
	}
	f.Services = append([]*FailingService{servers}, f.Services...)
}

// OnlyProblems reports whether t belongs to the entry that SetProblems has added to Failing.Services. Such an entry only repeats Failing.Problems.
func (t Trouble) OnlyProblems() bool {
	return len(t.Checks) > 0 && t.Checks[0].CheckID == ProblemHealth
}

package ui

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// overview is the front page: what is not healthy, where, and since when.
type overview struct {
	Servers      int // 0 if the visitor may not see them
	Clients      int
	Others       int  // replaces Clients if the page shows another datacenter: its nodes that are not servers
	Unknown      bool // the agents cannot be counted now
	Leader       string
	ServersError string // why the servers did not answer; "" if they did

	Encryption *encryption.Conclusion // nil unless the visitor may see all members of the datacenter
	ReportsAge string                 // the age of the agents' encryption reports that Encryption sums up; "" if it is based on gossip tags

	Outage                  *outage
	Problems, Notices       wire.Problems
	Lost                    *losses // servers that are gone without having left; nil if there are none
	Services, Nodes         []unhealthy
	MoreServices, MoreNodes int // how many more fail than the page shows
	// NodesNotRead is the number of failing nodes whose services were not read. Services lacks the services that fail only because
	// they run on these nodes.
	NodesNotRead int

	Maintenance     []unhealthy // nodes, then services. None of them is in Nodes or Services
	MoreMaintenance int
}

// Count returns the number of things that are not healthy.
func (p *overview) Count() (n struct{ Services, Nodes int }) {
	n.Services, n.Nodes = len(p.Services)+p.MoreServices, len(p.Nodes)+p.MoreNodes
	return n
}

// Worst returns the CSS class for the worst status in Services and Nodes.
func (p *overview) Worst() string {
	for _, t := range slices.Concat(p.Services, p.Nodes) {
		if t.Status == wire.HealthCritical {
			return "bad"
		}
	}
	return "fair"
}

// unhealthy is a node or a service that is not healthy, as the API shows it.
type unhealthy struct {
	Node, Service string
	wire.Trouble
	Instances, Failing int
	Maintenance        int // the number of instances in maintenance mode; separateMaintenance subtracts it from Failing
}

func (t unhealthy) Class() string { return stateClasses[t.Status] }

// separateMaintenance splits failing nodes or services into the unplanned outages, the worst first, and the entries that fail only
// because of maintenance mode. An entry with both kinds of checks is an outage, and keeps only the unplanned checks.
func separateMaintenance(all []unhealthy) (outages, planned []unhealthy) {
	for _, t := range all {
		t.Checks = convert(failing(checksOf(t.Trouble)), func(c check) wire.FailingCheck { return c.FailingCheck })
		t.Failing -= t.Maintenance

		unplanned := t.Outage() // t without the checks that maintenance mode covers
		allChecksUnplanned := len(unplanned.Checks) == len(t.Checks)
		allChecksPlanned := unplanned.Status == ""
		allInstancesPlanned := t.Maintenance > 0 && t.Failing == 0
		switch {
		case allChecksUnplanned:
			outages = append(outages, t)
		case allChecksPlanned || allInstancesPlanned:
			planned = append(planned, t.asMaintenance())
		default:
			t.Trouble = unplanned
			outages = append(outages, t)
		}
	}
	slices.SortStableFunc(outages, func(a, b unhealthy) int { return byState(a.Status, b.Status) })
	return outages, planned
}

// asMaintenance returns t with only the checks that maintenance mode covers. There must be at least one. All failing instances count as
// in maintenance.
func (t unhealthy) asMaintenance() unhealthy {
	t.Status = wire.HealthMaint
	t.Checks = slices.DeleteFunc(t.Checks, func(c wire.FailingCheck) bool { return !c.Maintenance })
	t.Since = t.Checks[0].Since
	t.Maintenance += t.Failing
	return t
}

// maxReasons is how many checks the front page shows of one node or service, so that all of them fit on a screen.
const maxReasons = 3

// Reasons returns the first checks that fail, and More the number of the others.
func (t unhealthy) Reasons() []check { return checksOf(t.Trouble)[:min(len(t.Checks), maxReasons)] }
func (t unhealthy) More() int        { return max(0, len(t.Checks)-maxReasons) + t.MoreChecks }

// maxUnhealthy is how many services and how many nodes the front page shows.
const maxUnhealthy = 50

const failingPath = "/v1/health/failing"

// watchFailing returns the blocking query that triggers live updates of the front page. Only its index matters.
func watchFailing(*visit, string) (string, url.Values) {
	return failingPath, withExplain(noEntries("CheckID"))
}

// withExplain adds the parameter "explain" to a query for failingPath. The API then reports the problems of the servers
// where it would otherwise return an error.
func withExplain(query url.Values) url.Values {
	query.Set("explain", "")
	return query
}

// overview returns the front page. If the servers of this agent's datacenter do not answer, the page still shows what gossip knows.
func (u *UI) overview(v *visit) (any, error) {
	r, err := v.diagnose(url.Values{})
	if err != nil {
		return nil, err
	}
	report := r.diagnosis
	p := &overview{Outage: r.outage, Lost: report.Lost, Notices: report.Notices}
	if r.serversErr != nil {
		p.ServersError = r.serversErr.Error()
	}
	// The lost servers have the same card as on the other pages.
	p.Problems = slices.DeleteFunc(slices.Clone(report.Problems), func(problem wire.Problem) bool {
		return problem.Kind == wire.ProblemLost && p.Lost.has(problem.Node)
	})
	// The API repeats the problems and the lost servers as entries of Services and Nodes. The page shows both separately, so drop those
	// entries.
	report.Services = slices.DeleteFunc(report.Services, func(t unhealthy) bool { return len(report.Problems) > 0 && t.OnlyProblems() })
	report.Nodes = slices.DeleteFunc(report.Nodes, func(t unhealthy) bool {
		return report.Lost != nil && len(t.Checks) == 1 && t.Checks[0].CheckID == wire.LostHealth
	})
	nodeOutages, plannedNodes := separateMaintenance(report.Nodes)
	serviceOutages, plannedServices := separateMaintenance(report.Services)
	p.Nodes, p.MoreNodes = head(nodeOutages, maxUnhealthy)
	p.Services, p.MoreServices = head(serviceOutages, maxUnhealthy)
	p.Maintenance, p.MoreMaintenance = head(append(plannedNodes, plannedServices...), maxUnhealthy)
	p.NodesNotRead = report.NodesNotRead
	var leader string
	// If writes fail, further requests would block on the servers.
	serversWork := r.outage == nil && !p.Problems.StopWrites()
	if serversWork {
		r.get("/v1/status/leader", nil, &leader) // the page is worth reading without this answer, too
	}
	if !v.inOwnDatacenter() {
		p.Unknown = !serversWork
		if serversWork {
			p.countRemoteNodes(r, leader)
		}
		return p, nil
	}
	members, err := r.members()
	if err != nil && len(p.Problems) == 0 {
		return nil, err
	}
	p.Unknown = err != nil || !serversWork && len(members) == 0 // without servers, this agent may be unable to check the visitor's token
	p.countMembers(members, leader)
	if r.outage != nil {
		p.addFailedMembers(members)
	}
	seesAllMembers := len(members) > 0 && !v.lastFiltered // r.members has set lastFiltered if ACLs hide a member
	if seesAllMembers {
		p.concludeEncryption(u.cfg.Reports(), members)
	}
	return p, nil
}

// countMembers counts the servers and the clients that have not left, and finds the name of the server at leaderAddr.
func (p *overview) countMembers(members []serf.Member, leaderAddr string) {
	for _, m := range members {
		rpcPort, err := strconv.Atoi(m.Tags["port"])
		isServer := err == nil && m.Tags["role"] == wire.ConsulService
		switch {
		case m.Status == serf.StatusLeft:
		case isServer:
			p.Servers++
			if hostPort(m.Addr.String(), rpcPort) == leaderAddr {
				p.Leader = m.Name
			}
		default:
			p.Clients++
		}
	}
}

// addFailedMembers lists the members that gossip knows as failed, and that the page does not show yet. Without a leader, the catalog
// does not learn of them.
func (p *overview) addFailedMembers(members []serf.Member) {
	slices.SortFunc(members, func(a, b serf.Member) int { return cmp.Compare(a.Name, b.Name) })
	known := slices.Concat(p.Nodes, p.Maintenance)
	for _, m := range members {
		isShown := p.Lost.has(m.Name) || slices.ContainsFunc(known, func(t unhealthy) bool { return wire.SameName(t.Node, m.Name) })
		if m.Status == serf.StatusFailed && !isShown && len(p.Nodes) < maxUnhealthy {
			down := unhealthy{Node: m.Name}
			const maxChecks = 1
			down.Add(downCheck(m.Name), maxChecks)
			p.Nodes = append(p.Nodes, down)
		}
	}
}

// concludeEncryption sums up the encryption from the last reports, or from gossip tags if reports is nil. It does not ask
// the agents, because that takes seconds while one of them is down.
func (p *overview) concludeEncryption(reports *encryption.Gathered, members []serf.Member) {
	if reports == nil {
		p.Encryption = new(encryption.ConcludeFromTags(members, time.Now()))
		return
	}
	p.Encryption, p.ReportsAge = new(reports.Conclude()), ageOf(reports)
}

// countRemoteNodes counts the nodes of another datacenter. This agent knows only the members of its own datacenter, and
// reading the whole catalog of another one for each render would be too costly.
func (p *overview) countRemoteNodes(r *reader, leader string) {
	var servers []struct {
		Node, Address   string
		TaggedAddresses map[string]string
		ServicePort     int
	}
	err := r.get("/v1/catalog/service/"+wire.ConsulService, nil, &servers)
	p.Unknown = err != nil && !denied(err)
	p.Servers = len(servers)
	for _, s := range servers {
		// With translate_wan_addrs, Address is not the one that servers use among themselves.
		if net.JoinHostPort(cmp.Or(s.TaggedAddresses["lan"], s.Address), strconv.Itoa(s.ServicePort)) == leader {
			p.Leader = s.Node
		}
	}
	var answer struct {
		Usage map[string]struct{ Nodes int }
	}
	r.get("/v1/operator/usage", nil, &answer)
	for _, usage := range answer.Usage { // only this datacenter
		p.Others = max(0, usage.Nodes-p.Servers)
	}
}

package ui

import (
	"cmp"
	"net"
	"net/http"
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
	ReportsAge string                 // the age of the reports that Encryption sums up; "" if it is based on gossip tags

	Problems                wire.Problems
	CatalogNotRead          bool
	Lost                    *losses             // servers that are gone without having left; nil if there are none
	Backup                  *wire.BackupTrouble // nil unless a backup is overdue
	Unprotected             []wire.UnprotectedServer
	AuditSinks              []wire.FailingSink
	Services, Nodes         []trouble
	MoreServices, MoreNodes int // how many more fail than the page shows
	// NodesNotRead is the number of failing nodes whose services were not read. Services lacks the services that fail only because
	// they run on these nodes.
	NodesNotRead int

	Maintenance     []trouble // nodes, then services. None of them is in Nodes or Services
	MoreMaintenance int
}

// Count returns the number of things that are not healthy.
func (p *overview) Count() (n struct{ Services, Nodes int }) {
	n.Services, n.Nodes = len(p.Services)+p.MoreServices, len(p.Nodes)+p.MoreNodes
	return n
}

// Worst returns the class of the worst state.
func (p *overview) Worst() string {
	for _, t := range slices.Concat(p.Services, p.Nodes) {
		if t.Status == wire.HealthCritical {
			return "bad"
		}
	}
	return "fair"
}

// trouble is a node or a service that is not healthy, as the API shows it.
type trouble struct {
	Node, Service string
	wire.Trouble
	Instances, Failing int
	Maintenance        int // the number of instances in maintenance mode; separateMaintenance subtracts it from Failing
}

func (t trouble) Class() string { return stateClasses[t.Status] }

// separateMaintenance returns the unplanned failures, the worst first. It appends the entries that fail only because of maintenance mode
// to p.Maintenance. An entry with both kinds of checks keeps only the unplanned ones.
func (p *overview) separateMaintenance(all []trouble) (outages []trouble) {
	for _, t := range all {
		// Older servers do not set Maintenance in checks. If they have cut the list of checks, a real failure may be among
		// the omitted ones.
		mayHideOutage := t.Service != "" && t.MoreChecks > 0 &&
			!slices.ContainsFunc(t.Checks, func(c wire.FailingCheck) bool { return c.Maintenance })
		checks := checksOf(t.Trouble)
		markMaintenance(checks)
		t.Checks = convert(failing(checks), func(c check) wire.FailingCheck { return c.FailingCheck })
		t.Failing -= t.Maintenance
		outage := t.Outage()
		onlyMaintenanceFails := t.Maintenance > 0 && t.Failing == 0
		switch {
		case mayHideOutage || len(outage.Checks) == len(t.Checks):
			outages = append(outages, t)
		case outage.Status == "" || onlyMaintenanceFails:
			t.Status, t.Checks = wire.HealthMaint, slices.DeleteFunc(t.Checks, func(c wire.FailingCheck) bool { return !c.Maintenance })
			t.Maintenance, t.Since = t.Maintenance+t.Failing, t.Checks[0].Since
			p.Maintenance = append(p.Maintenance, t)
		default:
			t.Trouble = outage
			outages = append(outages, t)
		}
	}
	slices.SortStableFunc(outages, func(a, b trouble) int { return byState(a.Status, b.Status) })
	return outages
}

// maxReasons is how many checks the front page shows of one node or service, so that all troubles fit on a screen.
const maxReasons = 3

// Reasons returns the first checks that fail, and More the number of the others.
func (t trouble) Reasons() []check { return checksOf(t.Trouble)[:min(len(t.Checks), maxReasons)] }
func (t trouble) More() int        { return max(0, len(t.Checks)-maxReasons) + t.MoreChecks }

// maxTroubles is how many services and how many nodes the front page shows.
const maxTroubles = 50

const failingPath = "/v1/health/failing"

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
	p := &overview{}
	var report struct {
		Services, Nodes []trouble
		NodesNotRead    int
		Problems        wire.Problems
		CatalogNotRead  bool
		Lost            *losses
		Backup          *wire.BackupTrouble
		Unprotected     []wire.UnprotectedServer
		AuditSinks      []wire.FailingSink
	}
	if err := v.get(failingPath, withExplain(url.Values{}), &report); err != nil {
		if statusOf(err) < http.StatusInternalServerError || !v.inOwnDatacenter() {
			return nil, err
		}
		p.ServersError = err.Error() // gossip still knows something
	}
	p.Lost, p.Backup, p.Unprotected, p.AuditSinks = report.Lost, report.Backup, report.Unprotected, report.AuditSinks
	p.Problems, p.CatalogNotRead = report.Problems, report.CatalogNotRead
	// The API repeats the problems and the lost servers as entries of Services and Nodes. The page shows both separately, so drop those
	// entries.
	report.Services = slices.DeleteFunc(report.Services, func(t trouble) bool { return len(report.Problems) > 0 && t.OnlyProblems() })
	report.Nodes = slices.DeleteFunc(report.Nodes, func(t trouble) bool {
		return report.Lost != nil && len(t.Checks) == 1 && t.Checks[0].CheckID == wire.LostHealth
	})
	p.Nodes, p.MoreNodes = head(p.separateMaintenance(report.Nodes), maxTroubles)
	p.Services, p.MoreServices = head(p.separateMaintenance(report.Services), maxTroubles)
	p.Maintenance, p.MoreMaintenance = head(p.Maintenance, maxTroubles)
	p.NodesNotRead = report.NodesNotRead
	var leader string
	// If writes fail, further requests would block on the servers.
	serversWork := p.ServersError == "" && !p.Problems.StopWrites()
	if serversWork {
		v.get("/v1/status/leader", nil, &leader) // the page is worth reading without this answer, too
	}
	if !v.inOwnDatacenter() {
		p.Unknown = !serversWork
		if serversWork {
			p.countRemoteNodes(v, leader)
		}
		return p, nil
	}
	members, err := v.members()
	if err != nil && len(p.Problems) == 0 {
		return nil, err
	}
	p.Unknown = err != nil // without servers, this agent may be unable to check the visitor's token
	// Count the servers and the clients. If the catalog could not be read, list the members that gossip knows as failed.
	onlyGossip := p.ServersError != "" || p.CatalogNotRead
	for _, m := range members {
		switch port, err := strconv.Atoi(m.Tags["port"]); {
		case m.Status == serf.StatusLeft:
		case err != nil || m.Tags["role"] != wire.ConsulService:
			p.Clients++
		default:
			p.Servers++
			if hostPort(m.Addr.String(), port) == leader {
				p.Leader = m.Name
			}
		}
		if m.Status == serf.StatusFailed && onlyGossip && len(p.Nodes) < maxTroubles {
			down := trouble{Node: m.Name}
			const maxChecks = 1
			down.Add(wire.FailingCheck{Node: m.Name, Name: "gossip", Status: wire.HealthCritical, Output: "it does not answer"}, maxChecks)
			p.Nodes = append(p.Nodes, down)
		}
	}
	if len(members) > 0 && !v.lastFiltered { // a conclusion needs all members
		p.concludeEncryption(u.cfg.Reports(), members)
	}
	return p, nil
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
func (p *overview) countRemoteNodes(v *visit, leader string) {
	var servers []struct {
		Node, Address   string
		TaggedAddresses map[string]string
		ServicePort     int
	}
	err := v.get("/v1/catalog/service/"+wire.ConsulService, nil, &servers)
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
	v.get("/v1/operator/usage", nil, &answer)
	for _, usage := range answer.Usage { // only this datacenter
		p.Others = max(0, usage.Nodes-p.Servers)
	}
}

// members returns the members of the gossip pool that the visitor may see. This agent knows only those of its datacenter.
func (v *visit) members() (list []serf.Member, err error) {
	if !v.inOwnDatacenter() {
		return nil, nil
	}
	err = v.get("/v1/agent/members", nil, &list)
	if denied(err) {
		return nil, nil
	}
	return list, err
}

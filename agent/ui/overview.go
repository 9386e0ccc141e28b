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
	Servers int // 0 if the visitor may not see them
	Clients int
	Others  int  // nodes of another datacenter that are no servers
	Unknown bool // nobody knows the agents now
	Leader  string
	Silent  string // why the servers did not answer; "" if they did

	Encryption string // how the cluster encrypts, in words; "" if this agent does not know it
	Mood       string // of Encryption

	Lost                    *losses             // nil if no server is lost
	Backup                  *wire.BackupTrouble // nil unless a backup is overdue
	Services, Nodes         []trouble
	MoreServices, MoreNodes int // that are not shown
	NodesNotRead            int // of Nodes: services that fail only because they run there are missing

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
	Maintenance        int // instances; withoutMaintenance takes them out of Failing
}

func (t trouble) Mood() string { return moods[t.Status] }

// withoutMaintenance returns the troubles that nobody has wanted, the worst first, each with the state and the checks
// that are not about maintenance. It adds the others to p.Maintenance.
func (p *overview) withoutMaintenance(all []trouble) (outages []trouble) {
	for _, t := range all {
		// Older servers mark no check, and may have left out a failure in favour of maintenance.
		unsure := t.Service != "" && t.MoreChecks > 0 && !slices.ContainsFunc(t.Checks, func(c wire.FailingCheck) bool { return c.Maintenance })
		checks := checksOf(t.Trouble)
		markMaintenance(checks)
		t.Checks = convert(failing(checks), func(c check) wire.FailingCheck { return c.FailingCheck })
		t.Failing -= t.Maintenance
		switch outage := t.Outage(); {
		case unsure || len(outage.Checks) == len(t.Checks):
			outages = append(outages, t)
		case outage.Status == "" || t.Maintenance > 0 && t.Failing == 0:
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

func failingNews(*visit, string) (string, url.Values) { return failingPath, without("CheckID") }

func (u *UI) overview(v *visit) (any, error) {
	p := &overview{}
	var f struct {
		Services, Nodes []trouble
		NodesNotRead    int
		Lost            *losses
		Backup          *wire.BackupTrouble
	}
	if err := v.get(failingPath, nil, &f); err != nil {
		if statusOf(err) < http.StatusInternalServerError || !v.atHome() {
			return nil, err
		}
		p.Silent = err.Error() // gossip still knows something
	}
	p.Lost, p.Backup = f.Lost, f.Backup
	f.Nodes = slices.DeleteFunc(f.Nodes, func(t trouble) bool {
		return f.Lost != nil && len(t.Checks) == 1 && t.Checks[0].CheckID == wire.LostHealth
	})
	p.Nodes, p.MoreNodes = head(p.withoutMaintenance(f.Nodes), maxTroubles)
	p.Services, p.MoreServices = head(p.withoutMaintenance(f.Services), maxTroubles)
	p.Maintenance, p.MoreMaintenance = head(p.Maintenance, maxTroubles)
	p.NodesNotRead = f.NodesNotRead
	var leader string
	if p.Silent == "" { // the page is worth reading without this answer, too
		v.get("/v1/status/leader", nil, &leader)
	}
	if !v.atHome() {
		p.countElsewhere(v, leader)
		return p, nil
	}
	members, err := v.members()
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		switch port, err := strconv.Atoi(m.Tags["port"]); {
		case m.Status == serf.StatusLeft:
		case err != nil || m.Tags["role"] != wire.ConsulService:
			p.Clients++
		default:
			if p.Servers++; hostPort(m.Addr.String(), port) == leader {
				p.Leader = m.Name
			}
		}
		if m.Status == serf.StatusFailed && p.Silent != "" && len(p.Nodes) < maxTroubles {
			down := trouble{Node: m.Name}
			down.Add(wire.FailingCheck{Node: m.Name, Name: "gossip", Status: wire.HealthCritical, Output: "it does not answer"}, 1)
			p.Nodes = append(p.Nodes, down)
		}
	}
	if len(members) > 0 {
		p.Encryption, p.Mood = announced(members)
	}
	return p, nil
}

// countElsewhere counts the nodes of another datacenter. This agent knows only the members of its own, and the whole
// catalog of another one is too much to ask for at each look.
func (p *overview) countElsewhere(v *visit, leader string) {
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
	var all struct {
		Usage map[string]struct{ Nodes int }
	}
	v.get("/v1/operator/usage", nil, &all)
	for _, here := range all.Usage { // only this datacenter
		p.Others = max(0, here.Nodes-p.Servers)
	}
}

// members returns the members of the gossip pool that the visitor may see. This agent knows only those of its datacenter.
func (v *visit) members() (list []serf.Member, err error) {
	if !v.atHome() {
		return nil, nil
	}
	if err = v.get("/v1/agent/members", nil, &list); denied(err) {
		return nil, nil
	}
	return list, err
}

// announced says in words how agents encrypt, by what they announce. To ask them all takes seconds while one is down.
func announced(members []serf.Member) (text, mood string) {
	v := encryption.Judge(encryption.Announced(members), time.Now())
	v.Strict = v.Weakest == "" && len(v.Damage) == 0
	return headline(&v)
}

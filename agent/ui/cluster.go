package ui

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// serverRow is a server with its place in Raft.
type serverRow struct {
	Name, Address          string
	Leader, Voter, Healthy bool
	Status                 string
	Behind                 uint64  // entries of the log
	Failed                 []check // of the node
}

type clusterPage struct {
	Lost        *losses
	Servers     []serverRow
	Clients     int
	Others      int // nodes that are not agents
	Failing     []failingNode
	MoreFailing int    // that are not shown
	Maintenance int    // nodes
	Left        []left // agents that have left the cluster on purpose
	Map         *distances
}

type (
	failingNode struct {
		Name, Address, Status string
		Checks                []check
	}
	left struct {
		Name string
		At   time.Time
	}
)

const healthPath = "/v1/operator/autopilot/health"

// Count returns how many nodes are not healthy, and Mood the class of the worst state.
func (p *clusterPage) Count() int   { return len(p.Failing) + p.MoreFailing }
func (p *clusterPage) Mood() string { return moods[p.Failing[0].Status] }

func (u *UI) cluster(v *visit, rest string) (any, error) {
	if rest != "" {
		return nil, failure{http.StatusNotFound, "There is no such page."}
	}
	p := &clusterPage{}
	nodes, err := v.catalog()
	if err != nil {
		return nil, err
	}
	p.Lost = v.losses()
	var health struct {
		Servers []struct {
			Name, Address, SerfStatus string
			Leader, Voter, Healthy    bool
			LastIndex                 uint64
		}
	}
	if err := v.get(healthPath, nil, &health); err != nil && statusOf(err) != http.StatusForbidden {
		return nil, err
	}
	var last uint64
	for _, s := range health.Servers {
		last = max(last, s.LastIndex)
	}
	for _, s := range health.Servers {
		p.Servers = append(p.Servers, serverRow{
			Name: s.Name, Address: s.Address, Leader: s.Leader, Voter: s.Voter, Healthy: s.Healthy, Status: s.SerfStatus,
			Behind: last - s.LastIndex,
		})
	}
	slices.SortFunc(p.Servers, func(a, b serverRow) int { return strings.Compare(a.Name, b.Name) })
	servers := map[string]bool{}
	for i := range nodes {
		n := &nodes[i]
		status, failed := n.health()
		if isOutage(status) {
			p.Failing = append(p.Failing, failingNode{n.Node, n.Address, status, failed})
		} else if status == wire.HealthMaint {
			p.Maintenance++
		}
		if servers[n.Node] = n.rpc() != ""; servers[n.Node] {
			if at := slices.IndexFunc(p.Servers, func(s serverRow) bool { return s.Name == n.Node }); at >= 0 {
				p.Servers[at].Failed = failed
			}
			continue
		}
		if n.isAgent() {
			p.Clients++
		} else {
			p.Others++
		}
	}
	slices.SortStableFunc(p.Failing, func(a, b failingNode) int {
		return cmp.Or(byState(a.Status, b.Status), strings.Compare(b.Checks[0].Begun(), a.Checks[0].Begun()))
	})
	p.MoreFailing = max(0, len(p.Failing)-perPage)
	p.Failing = p.Failing[:len(p.Failing)-p.MoreFailing]
	if v.atHome() { // this agent knows only the members of its own datacenter
		_, members, err := v.agents()
		if err != nil && statusOf(err) != http.StatusForbidden {
			return nil, err
		}
		for _, m := range members {
			if m.Status == serf.StatusLeft && !p.Lost.has(m.Name) {
				p.Left = append(p.Left, left{m.Name, u.cfg.LeftAt(m.Name)})
			}
		}
	}
	p.Map = v.drawDistances(servers)
	return p, nil
}

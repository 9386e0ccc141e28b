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

// This file has the page Cluster: the servers with their Raft state, the nodes that are not healthy, and the agents that have left.

// serverRow is a server with its Raft state.
type serverRow struct {
	Name, Address, SerfStatus string
	Leader, Voter, Healthy    bool
	LastIndex                 uint64
	Behind                    uint64  // how many entries of the Raft log it lacks, compared with the newest server
	Failed                    []check // the failing checks of the server's node
}

type clusterPage struct {
	Outage      *outage
	Lost        *losses      // servers that are gone without having left; nil if there are none
	Servers     []*serverRow // only the leader knows them
	ServerNodes []nodeRow    // the servers, according to the catalog or to gossip
	Clients     int
	Others      int // nodes that are not agents
	Failing     []nodeRow
	MoreFailing int             // failing nodes that are not shown
	Maintenance int             // the number of nodes in maintenance mode
	Left        []departedAgent // agents that have left the cluster on purpose
	Map         *distances      // the map of round-trip times between the nodes
}

type departedAgent struct {
	Name string
	At   time.Time
}

const healthPath = "/v1/operator/autopilot/health"

// Count returns how many nodes are not healthy, and Class the CSS class of the worst state.
func (p *clusterPage) Count() int    { return len(p.Failing) + p.MoreFailing }
func (p *clusterPage) Class() string { return stateClasses[p.Failing[0].Status] }

func (u *UI) cluster(v *visit) (any, error) {
	r, err := v.reader()
	if err != nil {
		return nil, err
	}
	nodes, members, err := r.nodes()
	if err != nil {
		return nil, err
	}
	p := &clusterPage{Outage: r.outage, Lost: r.Lost}
	var health struct{ Servers []*serverRow }
	if r.outage == nil {
		// A visitor who may not read the health of the servers still gets the rest of the page.
		if err := r.get(healthPath, nil, &health); err != nil && statusOf(err) != http.StatusForbidden {
			return nil, err
		}
	}
	var newestIndex uint64
	for _, s := range health.Servers {
		newestIndex = max(newestIndex, s.LastIndex)
	}
	for _, s := range health.Servers {
		s.Behind = newestIndex - s.LastIndex
	}
	p.Servers = health.Servers
	slices.SortFunc(p.Servers, func(a, b *serverRow) int { return strings.Compare(a.Name, b.Name) })
	isServer := map[string]bool{}
	for _, n := range convert(nodes, (*node).row) {
		if isOutage(n.Status) {
			p.Failing = append(p.Failing, n)
		} else if n.Status == wire.HealthMaint {
			p.Maintenance++
		}
		switch n.Role {
		case "server":
			isServer[n.Node] = true
			p.ServerNodes = append(p.ServerNodes, n)
			if at := slices.IndexFunc(p.Servers, func(s *serverRow) bool { return s.Name == n.Node }); at >= 0 {
				p.Servers[at].Failed = n.Failed
			}
		case "client":
			p.Clients++
		default:
			p.Others++
		}
	}
	slices.SortFunc(p.ServerNodes, func(a, b nodeRow) int { return strings.Compare(a.Node, b.Node) })
	slices.SortStableFunc(p.Failing, func(a, b nodeRow) int {
		return cmp.Or(byState(a.Status, b.Status), strings.Compare(b.Failed[0].FailingSince(), a.Failed[0].FailingSince()), strings.Compare(a.Node, b.Node))
	})
	p.Failing, p.MoreFailing = head(p.Failing, perPage)
	for _, m := range members {
		if m.Status == serf.StatusLeft && !p.Lost.has(m.Name) {
			p.Left = append(p.Left, departedAgent{m.Name, u.cfg.LeftAt(m.Name)})
		}
	}
	if r.outage == nil {
		p.Map = r.drawDistances(isServer)
	}
	return p, nil
}

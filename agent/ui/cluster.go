package ui

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// node is a node of a datacenter, as the catalog has it.
type node struct {
	Node, Address string
	Meta          map[string]string
	Checks        []check
	Services      []nodeService
}

type nodeService struct {
	ID, Service, Address string
	Port                 int
}

// own returns the checks of the node itself.
func (n *node) own() []check {
	return slices.DeleteFunc(slices.Clone(n.Checks), func(c check) bool { return c.ServiceID != "" })
}

// health returns the worst state of the node's own checks. It is "" if the node is not an agent and has no checks.
func (n *node) health() (status string, failed []check) {
	own := n.own()
	if len(own) == 0 {
		return "", nil
	}
	return worst(own), failing(own)
}

// rpc returns the address of a server for RPC, or "" if the node is not a server.
func (n *node) rpc() string {
	for _, s := range n.Services {
		if s.Service == wire.ConsulService {
			return net.JoinHostPort(n.Address, strconv.Itoa(s.Port))
		}
	}
	return ""
}

// serverRow is a server with its place in Raft.
type serverRow struct {
	Name, Address          string
	Leader, Voter, Healthy bool
	Status                 string
	Behind                 uint64  // entries of the log
	Failed                 []check // of the node
}

type clusterPage struct {
	Servers     []serverRow
	Clients     []dot
	Failing     []failingNode
	MoreFailing int    // that are not shown
	Left        []left // agents that have left the cluster on purpose
	More        int    // clients that are not shown
	Map         []point
	Round       string // round-trip time across the map
}

type (
	dot         struct{ Name, Title, Mood string }
	failingNode struct {
		Name, Address, Status string
		Checks                []check
	}
	left struct {
		Name string
		At   time.Time
	}
	point struct {
		Name   string
		X, Y   int
		Server bool
	}
)

const healthPath = "/v1/operator/autopilot/health"

// Limits of what the page draws.
const (
	maxDots   = 3000
	maxPoints = 1000
)

// Count returns how many nodes are not healthy, and Mood the class of the worst state.
func (p *clusterPage) Count() int   { return len(p.Failing) + p.MoreFailing }
func (p *clusterPage) Mood() string { return moods[p.Failing[0].Status] }

// Labels reports whether the map has room for names.
func (p *clusterPage) Labels() bool { return len(p.Map) <= 25 }

func clusterNews(*visit, string) (string, url.Values) {
	return "/v1/internal/ui/nodes", without("Node")
}

func (u *UI) cluster(v *visit, rest string) (any, error) {
	if rest != "" {
		return nil, failure{http.StatusNotFound, "There is no such page."}
	}
	p := &clusterPage{}
	var nodes []node
	if err := v.get("/v1/internal/ui/nodes", nil, &nodes); err != nil {
		return nil, err
	}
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
		if len(failed) > 0 {
			p.Failing = append(p.Failing, failingNode{n.Node, n.Address, status, failed})
		}
		if servers[n.Node] = n.rpc() != ""; servers[n.Node] {
			if at := slices.IndexFunc(p.Servers, func(s serverRow) bool { return s.Name == n.Node }); at >= 0 {
				p.Servers[at].Failed = failed
			}
			continue
		}
		if len(p.Clients) == maxDots {
			p.More++
			continue
		}
		d := dot{Name: n.Node, Title: n.Address + ": " + cmp.Or(status, "it is not an agent: somebody has registered it"), Mood: moods[status]}
		p.Clients = append(p.Clients, d)
	}
	slices.SortStableFunc(p.Failing, func(a, b failingNode) int {
		return cmp.Or(strings.Compare(a.Status, b.Status), strings.Compare(b.Checks[0].Begun(), a.Checks[0].Begun()))
	})
	p.MoreFailing = max(0, len(p.Failing)-perPage)
	p.Failing = p.Failing[:len(p.Failing)-p.MoreFailing]
	if v.atHome() { // this agent knows only the members of its own datacenter
		_, members, err := v.agents()
		if err != nil && statusOf(err) != http.StatusForbidden {
			return nil, err
		}
		for _, m := range members {
			if m.Status == serf.StatusLeft {
				p.Left = append(p.Left, left{m.Name, u.cfg.LeftAt(m.Name)})
			}
		}
	}
	var coords []struct {
		Node  string
		Coord *coordinate.Coordinate
	}
	if err := v.get("/v1/coordinate/nodes", nil, &coords); err == nil && len(coords) > 2 { // they may be turned off
		names, places := []string{}, []*coordinate.Coordinate{}
		for _, c := range coords[:min(len(coords), maxPoints)] {
			if c.Coord != nil && len(c.Coord.Vec) > 1 {
				names, places = append(names, c.Node), append(places, c.Coord)
			}
		}
		flat, width := flatten(places)
		for i, xy := range flat {
			p.Map = append(p.Map, point{names[i], xy[0], xy[1], servers[names[i]]})
		}
		p.Round = fmt.Sprint(time.Duration(width * float64(time.Second)).Round(10 * time.Microsecond))
	}
	return p, nil
}

// Size of the map, and the space between a point and the edge.
const (
	mapWidth, mapHeight = 1000, 500
	mapEdge             = 40
)

// flatten draws coordinates on the map, so that the distances change as little as possible: it turns the cloud of points
// until its two longest directions lie on the map. width is the round-trip time from one side to the other, in seconds.
func flatten(list []*coordinate.Coordinate) (out [][2]int, width float64) {
	if len(list) == 0 {
		return nil, 0
	}
	dims := len(list[0].Vec)
	mean := make([]float64, dims)
	for _, c := range list {
		for d := range mean {
			mean[d] += c.Vec[d%len(c.Vec)] / float64(len(list))
		}
	}
	centred := make([][]float64, len(list))
	for i, c := range list {
		centred[i] = make([]float64, dims)
		for d := range mean {
			centred[i][d] = c.Vec[d%len(c.Vec)] - mean[d]
		}
	}
	first := longest(centred, nil)
	second := longest(centred, first)
	xy := make([][2]float64, len(list))
	scale := math.Inf(1)
	for i, c := range centred {
		xy[i] = [2]float64{dot2(c, first), dot2(c, second)}
		scale = min(scale, (mapWidth/2-mapEdge)/math.Abs(xy[i][0]), (mapHeight/2-mapEdge)/math.Abs(xy[i][1]))
	}
	if scale == 0 || math.IsNaN(scale) || math.IsInf(scale, 0) {
		scale = 1
	}
	for _, p := range xy {
		out = append(out, [2]int{int(mapWidth/2 + scale*p[0]), int(mapHeight/2 + scale*p[1])})
	}
	return out, mapWidth / scale
}

// longest returns the direction in which the points are spread most, at a right angle to another one.
func longest(points [][]float64, not []float64) []float64 {
	dims := len(points[0])
	v := make([]float64, dims)
	for d := range v {
		v[d] = 1 / float64(d+1) // any start that is in no special direction
	}
	for range 30 {
		next := make([]float64, dims)
		for _, p := range points {
			along := dot2(p, v)
			for d := range next {
				next[d] += along * p[d]
			}
		}
		if not != nil {
			along := dot2(next, not)
			for d := range next {
				next[d] -= along * not[d]
			}
		}
		length := math.Sqrt(dot2(next, next))
		if length == 0 || math.IsNaN(length) {
			return v
		}
		for d := range next {
			next[d] /= length
		}
		v = next
	}
	return v
}

func dot2(a, b []float64) (sum float64) {
	for i := range a {
		sum += a[i] * b[i]
	}
	return sum
}

package ui

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// This file has the page Nodes: the list of all nodes, and the page of one node.

// node is a node of a datacenter, as the catalog has it.
type node struct {
	Node, Address string
	Meta          map[string]string
	Checks        []check
	Services      []nodeService

	// These fields are set only during an outage: see withGossip.
	Gossip     string `json:"-"` // the state of the agent in gossip; "" if it is unknown
	gossipRole string // set if only gossip knows the node
}

// markDown records that the node's agent has failed, unless the catalog says so already.
func (n *node) markDown() {
	n.Checks = slices.DeleteFunc(n.Checks, func(c check) bool { return c.CheckID == wire.SerfHealth && c.Status == wire.HealthPassing })
	if !slices.ContainsFunc(n.Checks, func(c check) bool { return c.CheckID == wire.SerfHealth }) {
		n.Checks = append(n.Checks, check{FailingCheck: downCheck(n.Node)})
		markMaintenance(n.Checks)
	}
}

type nodeService struct {
	ID, Service, Address string
	Port                 int
}

// nodeChecks returns the checks of the node itself.
func (n *node) nodeChecks() []check {
	return slices.DeleteFunc(slices.Clone(n.Checks), func(c check) bool { return c.ServiceID != "" })
}

// version returns the Consul release that the agent runs or is compatible with, according to the catalog. It returns "" for
// a node without the metadata consul-version, which early releases of Consul do not register.
func (n *node) version() string {
	if level := n.Meta["consul-version"]; level != "" {
		return "API " + level
	}
	return ""
}

func (n *node) role() string {
	switch {
	case n.gossipRole != "":
		return n.gossipRole
	case slices.ContainsFunc(n.Services, func(s nodeService) bool { return s.Service == wire.ConsulService }):
		return "server"
	case n.version() != "" || slices.ContainsFunc(n.Checks, func(c check) bool { return c.CheckID == wire.SerfHealth }):
		return "client"
	}
	return "not an agent"
}

// userMeta returns the metadata without the keys that begin with "consul-", which agents set themselves.
func (n *node) userMeta() map[string]string {
	meta := maps.Clone(n.Meta)
	maps.DeleteFunc(meta, func(name, _ string) bool { return strings.HasPrefix(name, "consul-") })
	return meta
}

const nodesPath = "/v1/internal/ui/nodes"

// nodes returns all nodes, and the members of the gossip pool.
func (r *reader) nodes() (nodes []*node, members []serf.Member, err error) {
	if err := r.getSubject(nodesPath, &nodes); err != nil {
		return nil, nil, err
	}
	for _, n := range nodes {
		markMaintenance(n.Checks)
	}
	members, err = r.members()
	if err != nil {
		return nil, nil, err
	}
	if r.lacksCatalog() && len(members) == 0 {
		return nil, nil, r.outage.unknown("the nodes")
	}
	return r.withGossip(nodes, members), members, nil
}

// announcements returns, by node name, what each agent that has not left announces in its gossip tags.
func announcements(members []serf.Member) map[string]*wire.EncryptionRow {
	byName := map[string]*wire.EncryptionRow{}
	for _, row := range encryption.Announced(members) {
		byName[row.Node] = &row
	}
	return byName
}

// IsList tells the template that it shows one node, and not the list.
func (*nodePage) IsList() bool { return false }

type nodeRow struct {
	*node
	Role, Version string
	Status        string  // the worst state of the checks that the row covers; "" if there are none
	Failed        []check // those of the checks that fail, the worst first
}

// row returns the node with its own checks.
func (n *node) row() nodeRow {
	r := nodeRow{node: n, Role: n.role(), Version: n.version()}
	if checks := n.nodeChecks(); len(checks) > 0 {
		r.Status, r.Failed = worst(checks), failing(checks)
	}
	return r
}

// rowWithServices returns the node with its own checks and those of its services. Of the checks that maintenance mode covers, it keeps
// only the one with the reason. A service in maintenance does not change the state of its node.
func (n *node) rowWithServices() nodeRow {
	r := n.row()
	r.Failed = slices.DeleteFunc(failing(n.Checks), func(c check) bool { return c.Maintenance && !c.IsReason() })
	switch {
	case len(r.Failed) > 0 && !r.Failed[0].Maintenance:
		r.Status = r.Failed[0].Status
	case r.Status == "" && len(n.Checks) > 0:
		r.Status = wire.HealthPassing
	}
	return r
}

// Reasons returns the first checks that fail, and More the number of the others.
func (r nodeRow) Reasons() []check { return r.Failed[:min(len(r.Failed), maxReasons)] }
func (r nodeRow) More() int        { return max(0, len(r.Failed)-maxReasons) }

func (r nodeRow) Class() string { return stateClasses[r.Status] }

// texts returns what a search in the list matches against.
func (r nodeRow) texts() []string {
	texts := []string{r.Node, r.Address, r.Role, r.Version}
	for _, s := range r.Services {
		texts = append(texts, s.Service)
	}
	for _, c := range r.Failed {
		texts = append(texts, c.Name, c.Word(), c.Why())
	}
	for name, value := range r.userMeta() {
		texts = append(texts, name+"="+value)
	}
	return texts
}

// nodeList is the list of all nodes.
type nodeList struct {
	*listPage[nodeRow]
	Outage *outage
}

func (u *UI) nodes(v *visit, name string) (any, error) {
	read, err := v.reader()
	if err != nil {
		return nil, err
	}
	if name != "" {
		return u.node(read, name)
	}
	all, members, err := read.nodes()
	if err != nil {
		return nil, err
	}
	rows, agents := convert(all, (*node).rowWithServices), announcements(members)
	for i, r := range rows {
		if a := agents[r.Node]; a != nil {
			rows[i].Version = cmp.Or(a.Build, r.Version)
		}
	}
	p := newList(v, rows, func(a, b nodeRow) int {
		return cmp.Or(byState(a.Status, b.Status), trueFirst(a.Role == "server", b.Role == "server"), strings.Compare(a.Node, b.Node))
	})
	p.Lost = read.Lost
	return nodeList{p, read.outage}, nil
}

// nodePage is a node with everything that runs on it.
type nodePage struct {
	Outage                 *outage
	Lost                   *losses // set only if this node is a lost server: one that is gone without having left
	Name, Address, Version string  // "" for a lost server that the catalog no longer has
	Status                 string  // the worst of all checks; "" if there are none
	Role                   string
	Gossip                 string              // the state of the agent in gossip; set only during an outage
	RoundTrip              string              // round-trip time from this agent; "" if it is unknown
	Agent                  *wire.EncryptionRow // what the node announces in gossip; nil if it is not in the member list, or has left
	ReportAge              string              // set only if the node's own encryption report has replaced the gossip tags in Agent
	Failed                 []check             // the failing checks of the node and its services
	Checks                 []check             // all checks of the node itself
	Services               []nodeInstance
	Meta                   map[string]string
	Sessions               []lockSession
	SessionsError          string // why Sessions could not be read
	pagination                    // for the list Sessions
}

// HasCatalog reports whether the services, checks and sessions of the node are known.
func (p *nodePage) HasCatalog() bool { return p.Outage == nil || p.Outage.HasCatalog }

func (p *nodePage) Class() string { return stateClasses[p.Status] }

// CertificateClass returns the CSS class for the remaining lifetime of the agent's certificate.
func (p *nodePage) CertificateClass() string {
	return certificateClass(p.Agent, time.Until(p.Agent.CertNotAfter))
}

// nodeInstance is an instance of a service on the node.
type nodeInstance struct{ ID, Service, Address, Status string }

func (s nodeInstance) Class() string { return stateClasses[s.Status] }

const nodePath = "/v1/internal/ui/node/"

// watchNodes returns the API request whose index tells live updates that the page may have changed.
func watchNodes(_ *visit, name string) (string, url.Values) {
	if name != "" {
		return nodePath + name, noEntries("Node")
	}
	return nodesPath, noEntries("Node")
}

// node returns the page of one node. A lost server has a page even if the catalog no longer has it.
func (u *UI) node(r *reader, name string) (any, error) {
	lost := r.Lost
	if !lost.has(name) {
		lost = nil
	}
	var n *node
	if err := r.getSubject(nodePath+name, &n); err != nil && statusOf(err) != http.StatusNotFound {
		return nil, err
	}
	members, err := r.members()
	if err != nil {
		return nil, err
	}
	var found []*node
	if n != nil {
		markMaintenance(n.Checks)
		found, name = []*node{n}, n.Node
	}
	members = slices.DeleteFunc(members, func(m serf.Member) bool { return !wire.SameName(m.Name, name) })
	switch found = r.withGossip(found, members); {
	case len(found) > 0:
		n = found[0]
	case lost != nil:
		return &nodePage{Outage: r.outage, Lost: lost}, nil
	default:
		return nil, r.notFound(fmt.Sprintf("node %q", name))
	}
	p := &nodePage{Outage: r.outage, Lost: lost, Name: n.Node, Address: n.Address, Version: n.version(), Role: n.role(), Gossip: n.Gossip,
		Meta: n.userMeta(), Failed: failing(n.Checks), Checks: sortWorstFirst(n.nodeChecks())}
	if len(n.Checks) > 0 {
		p.Status = sortWorstFirst(n.Checks)[0].effectiveState()
	}
	for _, s := range n.Services {
		checks := slices.DeleteFunc(slices.Clone(n.Checks), func(c check) bool { return c.ServiceID != "" && c.ServiceID != s.ID })
		p.Services = append(p.Services, nodeInstance{s.ID, s.Service, hostPort(cmp.Or(s.Address, n.Address), s.Port), worst(checks)})
	}
	slices.SortFunc(p.Services, func(a, b nodeInstance) int { return cmp.Or(byState(a.Status, b.Status), strings.Compare(a.ID, b.ID)) })
	sessions, err := r.lockSessionsOn(n.Node)
	if err != nil {
		p.SessionsError = err.Error()
	}
	p.Sessions, p.pagination = paginate(r.v.r.URL, sessions)
	p.Agent = announcements(members)[n.Node]
	if p.Agent != nil {
		p.Version = cmp.Or(p.Agent.Build, p.Version)
		p.replaceStaleTags(u.cfg.Reports())
	}
	if r.v.inOwnDatacenter() && r.outage == nil {
		p.RoundTrip = r.distance(n.Node)
	}
	return p, nil
}

// distance returns the round-trip time between this agent and another one, or "" if it is unknown.
func (r *reader) distance(otherNode string) string {
	var coords [2]*coordinate.Coordinate
	for i, name := range []string{r.v.u.cfg.Node, otherNode} {
		var list []struct{ Coord *coordinate.Coordinate }
		if err := r.get("/v1/coordinate/node/"+name, nil, &list); err != nil || len(list) == 0 { // coordinates may be turned off
			return ""
		}
		coords[i] = list[0].Coord
	}
	own, other := coords[0], coords[1]
	if otherNode == r.v.u.cfg.Node || own == nil || other == nil || !own.IsCompatibleWith(other) {
		return ""
	}
	return fmt.Sprint(own.DistanceTo(other).Round(10 * time.Microsecond))
}

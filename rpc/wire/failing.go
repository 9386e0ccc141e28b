package wire

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Failing lists everything that is unhealthy in a datacenter. It is the answer of /v1/health/failing. Critical entries come
// before warnings, and within each group the most recent failure comes first.
type Failing struct {
	Nodes    []*FailingNode
	Services []*FailingService
	// NodesNotRead is the number of nodes whose Services were not read. Services that fail only because they run on those
	// nodes are missing.
	NodesNotRead int `json:",omitempty"`
	// Lost is nil if no server is lost.
	Lost *Losses `json:",omitempty"`
	// Backup is nil if backups are off, or if the last good one is recent.
	Backup *BackupTrouble `json:",omitempty"`
	// Unprotected has the servers that protect the data less than other servers do.
	Unprotected []UnprotectedServer `json:",omitempty"`
	// AuditSinks has the agents that refuse all requests, because they cannot write their audit log.
	AuditSinks []FailingSink `json:",omitempty"`
	// Problems has all that is broken, except for checks. Notices has what works, but is at risk.
	Problems Problems `json:",omitempty"`
	Notices  Problems `json:",omitempty" codec:",omitempty"`
	// CatalogNotRead means that no server could read the catalog, because of the Problems. All data from the catalog is missing.
	CatalogNotRead bool `json:",omitempty"`
	// Unanswered means that this answer is incomplete or may be stale: the catalog was not read at all, or the request needs the
	// leader and no leader has answered. Only a request with ?explain gets such an answer. Other requests get an error.
	Unanswered bool `json:",omitempty"`
}

// UnprotectedServer is a server that lacks a protection of another server of its datacenter.
type UnprotectedServer struct {
	Node  string
	Lacks []string // settings, such as: acl.enabled = true
}

// Complaint says what is wrong with the server. It follows the server's name in a sentence.
func (s UnprotectedServer) Complaint() string {
	if len(s.Lacks) == 1 && strings.HasPrefix(s.Lacks[0], "backup.") {
		return "encrypts backups less than another server"
	}
	return "permits what the other servers refuse"
}

// FailingSink is a destination of an agent's audit log that cannot be written. Delivery to it is enforced, so the agent refuses requests.
type FailingSink struct{ Node, Sink string }

// IndexedFailing is the reply of Health.Failing.
type IndexedFailing struct {
	Failing
	QueryMeta
}

// Trouble has the fields that nodes and services share in Failing. Status is the worst status of the checks, and Since the
// earliest time at which a check got that status.
type Trouble struct {
	Status     string
	Since      string         `json:",omitempty"` // see HealthCheck
	Checks     []FailingCheck // a limited number; critical checks are preferred
	MoreChecks int            `json:",omitempty"` // how many failing checks are left out
}

// FailingNode is a node with a check of its own that fails.
type FailingNode struct {
	Node string
	Trouble
	Services []string // the services that run on the node
}

// FailingService is a service with an instance that fails: a check of the instance, or of its node.
type FailingService struct {
	Service string
	Trouble
	Instances   int `json:",omitempty"` // the number of all instances; 0 if they were not counted
	Failing     int `json:",omitempty"` // the number of failing instances
	Maintenance int `json:",omitempty"` // the number of failing instances in maintenance mode
	OnNodes     int `json:",omitempty"` // the number of nodes with failing checks, including checks that are left out

	nodes map[string]bool // the nodes that OnNodes counts
}

// FailingCheck is a check that does not pass.
type FailingCheck struct {
	Node, CheckID, Name, Status string
	Since                       string `json:",omitempty"`
	Output, Notes               string
	ServiceID                   string `json:",omitempty"`
	Maintenance                 bool   `json:",omitempty"` // its node or its instance is in maintenance mode
}

// weight ranks a check by how useful it is to a reader. From the highest to the lowest: critical checks, warnings, the check that
// turns on maintenance mode (it has the reason), and the other checks of a node or an instance in maintenance mode.
func (c FailingCheck) weight() int {
	switch {
	case IsMaintenance(c.CheckID):
		return 1
	case c.Maintenance:
		return 0
	case c.Status != HealthCritical:
		return 2
	}
	return 3
}

// Add adds a check that does not pass. If t already has maxChecks checks, c replaces a check with a lower weight, if there is one.
func (t *Trouble) Add(c FailingCheck, maxChecks int) {
	t.Note(c.Status, c.Since)
	if len(t.Checks) < maxChecks {
		t.Checks = append(t.Checks, c)
		return
	}
	t.MoreChecks++
	lightest := 0
	for i, other := range t.Checks {
		if other.weight() < t.Checks[lightest].weight() {
			lightest = i
		}
	}
	if len(t.Checks) > 0 && t.Checks[lightest].weight() < c.weight() {
		t.Checks[lightest] = c
	}
}

// Add is like Trouble.Add, and also counts the node of the check.
func (s *FailingService) Add(c FailingCheck, maxChecks int) {
	if s.nodes == nil {
		s.nodes = map[string]bool{}
	}
	s.nodes[c.Node] = true
	s.OnNodes = len(s.nodes)
	s.Trouble.Add(c, maxChecks)
}

// Note updates Status and Since with the status of a failing check, and the time at which the check got that status.
func (t *Trouble) Note(status, since string) {
	switch {
	case t.Status == status:
		t.Since = min(t.Since, since) // "" means an unknown time, and counts as the earliest
	case t.Status != HealthCritical: // this is the first check, or a critical check after warnings
		t.Status, t.Since = status, since
	}
}

// Outage returns t without the checks that maintenance mode covers. If maintenance mode covers all checks, the result has no Status.
func (t Trouble) Outage() Trouble {
	var outage Trouble
	for _, c := range t.Checks {
		if !c.Maintenance {
			outage.Add(c, len(t.Checks))
		}
	}
	if len(outage.Checks) == len(t.Checks) {
		return t
	}
	// The result needs no MoreChecks. Add leaves out the checks in maintenance mode first, because they have the lowest weight.
	// t.Checks still has such a check, so all the checks that t.MoreChecks counts are in maintenance mode too.
	return outage
}

// maxFailingChecks limits the checks in an entry of Failing, because one failed network switch can make a thousand nodes fail.
const maxFailingChecks = 20

// NewFailing groups checks that do not pass by their nodes and services. It first calls setServices, which sets the services
// that run on each failing node: those services fail too. Finally it calls countInstances, which sets the numbers of instances. Both
// functions get their entries sorted, the worst first.
func NewFailing(checks []*HealthCheck, setServices func([]*FailingNode), countInstances func([]*FailingService)) *Failing {
	nodes, services := map[string]*FailingNode{}, map[string]*FailingService{}
	maintenance := MaintenanceOf(checks)
	addTo := func(service string, c *HealthCheck) {
		if services[service] == nil {
			services[service] = &FailingService{Service: service}
		}
		services[service].Add(c.failing(&maintenance), maxFailingChecks)
	}
	for _, c := range checks {
		if c.ServiceID != "" {
			addTo(c.ServiceName, c)
			continue
		}
		if nodes[c.Node] == nil {
			nodes[c.Node] = &FailingNode{Node: c.Node, Services: []string{}}
		}
		nodes[c.Node].Add(c.failing(&maintenance), maxFailingChecks)
	}
	f := &Failing{Nodes: worstFirst(nodes, func(n *FailingNode) *Trouble { return &n.Trouble })}
	setServices(f.Nodes)
	// A failing check of a node also counts for each service on that node.
	for _, c := range checks {
		if c.ServiceID == "" {
			for _, name := range nodes[c.Node].Services {
				addTo(name, c)
			}
		}
	}
	f.Services = worstFirst(services, func(s *FailingService) *Trouble { return &s.Trouble })
	countInstances(f.Services)
	return f
}

func (c *HealthCheck) failing(m *Maintenance) FailingCheck {
	return FailingCheck{
		Node: c.Node, CheckID: c.CheckID, Name: c.Name, Status: c.Status, Since: c.Since, Output: c.Output, Notes: c.Notes,
		ServiceID: c.ServiceID, Maintenance: m.Covers(c.Node, c.ServiceID),
	}
}

// SetServices sets the services that run on the node. names may contain duplicates.
func (n *FailingNode) SetServices(names []string) {
	slices.Sort(names)
	n.Services = slices.Compact(names)
}

// compare gives the order of Failing. "critical" sorts before "warning".
func (t *Trouble) compare(other *Trouble) int {
	return cmp.Or(strings.Compare(t.Status, other.Status), strings.Compare(other.Since, t.Since))
}

// worstFirst returns the values of a map in the order of Failing.
func worstFirst[T any](byName map[string]T, checksOf func(T) *Trouble) []T {
	names := slices.SortedFunc(maps.Keys(byName), func(a, b string) int {
		return cmp.Or(checksOf(byName[a]).compare(checksOf(byName[b])), strings.Compare(a, b))
	})
	list := make([]T, len(names))
	for i, name := range names {
		list[i] = byName[name]
	}
	return list
}

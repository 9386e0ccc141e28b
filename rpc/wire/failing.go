package wire

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Failing is what is not healthy in a datacenter: the answer of /v1/health/failing. Critical things come before
// warnings, and those that began last come first.
type Failing struct {
	Nodes    []*FailingNode
	Services []*FailingService
	// NodesNotRead is how many of the nodes lack their Services. What fails only because it runs there is missing.
	NodesNotRead int `json:",omitempty"`
	// Lost is nil if no server is lost.
	Lost *Losses `json:",omitempty"`
	// Backup is nil if backups are off, or if the last good one is recent.
	Backup *BackupTrouble `json:",omitempty"`
}

// IndexedFailing is the reply of Health.Failing.
type IndexedFailing struct {
	Failing
	QueryMeta
}

// Trouble is what nodes and services have in common in Failing. Status is the worst of the checks, and Since the
// time from which one of them has it.
type Trouble struct {
	Status     string
	Since      string         `json:",omitempty"` // see HealthCheck
	Checks     []FailingCheck // the first ones; if there are many, critical ones
	MoreChecks int            `json:",omitempty"` // how many others fail
}

// FailingNode is a node with a check of its own that fails.
type FailingNode struct {
	Node string
	Trouble
	Services []string // those that run there
}

// FailingService is a service with an instance that fails: a check of the instance, or of its node.
type FailingService struct {
	Service string
	Trouble
	Instances   int `json:",omitempty"` // how many there are; 0 if they were not counted
	Failing     int `json:",omitempty"` // how many of them fail
	Maintenance int `json:",omitempty"` // how many of those that fail are in maintenance mode
	OnNodes     int `json:",omitempty"` // how many nodes the checks are on, with those that are left out

	nodes map[string]bool // these nodes
}

// FailingCheck is a check that does not pass.
type FailingCheck struct {
	Node, CheckID, Name, Status string
	Since                       string `json:",omitempty"`
	Output, Notes               string
	ServiceID                   string `json:",omitempty"`
	Maintenance                 bool   `json:",omitempty"` // its node or its instance is in maintenance mode
}

// weight returns how much a check tells a reader. During maintenance, the check with the reason tells most.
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

// Add adds a check that does not pass. The entry has at most so many. If there is no room, it replaces one with less weight.
func (t *Trouble) Add(c FailingCheck, most int) {
	t.Note(c.Status, c.Since)
	if len(t.Checks) < most {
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
func (s *FailingService) Add(c FailingCheck, most int) {
	if s.nodes == nil {
		s.nodes = map[string]bool{}
	}
	s.nodes[c.Node] = true
	s.OnNodes = len(s.nodes)
	s.Trouble.Add(c, most)
}

// Note counts a status that is not passing, with the time from which a check has it.
func (t *Trouble) Note(status, since string) {
	switch {
	case t.Status == status:
		t.Since = min(t.Since, since) // "" is unknown
	case t.Status != HealthCritical:
		t.Status, t.Since = status, since
	}
}

// Outage returns t without the checks that maintenance mode covers. If it covers all, the result has no Status.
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
	return outage // checks that t has left out weigh less than those about maintenance
}

// maxFailingChecks is how many checks an entry of Failing has, because a failed switch can take a thousand nodes with it.
const maxFailingChecks = 20

// NewFailing sorts checks that do not pass by the nodes and services that they are about. It first calls setServices, which
// sets what runs on the nodes: these services fail, too. At last it calls count, which sets the numbers of instances. Both
// get the worst first.
func NewFailing(checks []*HealthCheck, setServices func([]*FailingNode), count func([]*FailingService)) *Failing {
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
	for _, c := range checks {
		if c.ServiceID == "" {
			for _, name := range nodes[c.Node].Services {
				addTo(name, c)
			}
		}
	}
	f.Services = worstFirst(services, func(s *FailingService) *Trouble { return &s.Trouble })
	count(f.Services)
	return f
}

func (c *HealthCheck) failing(m *Maintenance) FailingCheck {
	return FailingCheck{Node: c.Node, CheckID: c.CheckID, Name: c.Name, Status: c.Status, Since: c.Since, Output: c.Output, Notes: c.Notes, ServiceID: c.ServiceID,
		Maintenance: m.Covers(c.Node, c.ServiceID)}
}

// SetServices sets what runs on the node. A name may be there several times.
func (n *FailingNode) SetServices(names []string) {
	slices.Sort(names)
	n.Services = slices.Compact(names)
}

// compare gives the order of Failing. "critical" sorts before "warning".
func (t *Trouble) compare(other *Trouble) int {
	return cmp.Or(strings.Compare(t.Status, other.Status), strings.Compare(other.Since, t.Since))
}

// worstFirst returns the values of a map in the order of Failing.
func worstFirst[T any](byName map[string]T, trouble func(T) *Trouble) []T {
	names := slices.SortedFunc(maps.Keys(byName), func(a, b string) int {
		return cmp.Or(trouble(byName[a]).compare(trouble(byName[b])), strings.Compare(a, b))
	})
	list := make([]T, len(names))
	for i, name := range names {
		list[i] = byName[name]
	}
	return list
}

package apijson

import (
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// serviceSummary is a service in the UI's list of services.
type serviceSummary struct {
	Kind           string
	Name           string
	Datacenter     string
	Tags           []string
	Nodes          []string
	InstanceCount  int
	ChecksPassing  int
	ChecksWarning  int
	ChecksCritical int

	// These fields are only Lictor's. An instance has the worst state of its checks and those of its node.
	InstancesPassing     int
	InstancesWarning     int
	InstancesCritical    int
	InstancesMaintenance int    `json:",omitempty"` // InstancesCritical includes these
	Since                string `json:",omitempty"` // since when a check has had the status in worst (RFC 3339)

	worst wire.Trouble // the worst state of the instances that are not in maintenance mode
}

// summaries returns one summary for each service name, with the numbers of its instances
// and checks. A check of a node counts once for each service on the node.
func summaries(instances []wire.CheckServiceNode) []*serviceSummary {
	byName := map[string]*serviceSummary{}
	type item struct{ service, kind, name string }
	seen := map[item]bool{}
	// markSeen records a tag, a node or a check of a service. It returns true the first time.
	markSeen := func(service, kind, name string) bool {
		id := item{service, kind, name}
		seenBefore := seen[id]
		seen[id] = true
		return !seenBefore
	}
	out := []*serviceSummary{}
	for _, instance := range instances {
		if instance.Service == nil || instance.Node == nil {
			continue
		}
		s := byName[instance.Service.Service]
		if s == nil {
			s = &serviceSummary{Kind: instance.Service.Kind, Name: instance.Service.Service, Datacenter: instance.Node.Datacenter, Tags: []string{}}
			byName[s.Name] = s
			out = append(out, s)
		}
		s.InstanceCount++
		for _, t := range instance.Service.Tags {
			if markSeen(s.Name, "tag", t) {
				s.Tags = append(s.Tags, t)
			}
		}
		if markSeen(s.Name, "node", instance.Node.Node) {
			s.Nodes = append(s.Nodes, instance.Node.Node)
		}
		s.addInstance(instance.Checks)
		for _, c := range instance.Checks {
			if c.ServiceID == "" && !markSeen(s.Name, "check of "+c.Node, c.CheckID) {
				continue
			}
			switch c.Status {
			case wire.HealthPassing:
				s.ChecksPassing++
			case wire.HealthWarning:
				s.ChecksWarning++
			case wire.HealthCritical:
				s.ChecksCritical++
			}
		}
	}
	for _, s := range out {
		slices.Sort(s.Tags)
		slices.Sort(s.Nodes)
	}
	slices.SortFunc(out, func(a, b *serviceSummary) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// addInstance counts an instance with these checks.
func (s *serviceSummary) addInstance(checks []*wire.HealthCheck) {
	if wire.InMaintenance(checks) {
		s.InstancesCritical++
		s.InstancesMaintenance++
		return
	}
	var ofInstance wire.Trouble // Note keeps the worst status that it is given, and since when a check has had that status
	for _, c := range checks {
		if c.Status != wire.HealthPassing {
			ofInstance.Note(c.Status, c.Since)
			s.worst.Note(c.Status, c.Since)
		}
	}
	switch ofInstance.Status {
	case "":
		s.InstancesPassing++
	case wire.HealthWarning:
		s.InstancesWarning++
	default:
		s.InstancesCritical++
	}
	s.Since = s.worst.Since
}

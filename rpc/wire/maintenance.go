package wire

import "strings"

// IsMaintenance reports whether a check is the one that puts a node or an instance into maintenance mode.
func IsMaintenance(checkID string) bool {
	if !strings.HasPrefix(checkID, "_") { // a quick test, which saves Fold for most checks
		return false
	}
	id := Fold(checkID)
	return id == NodeMaint || strings.HasPrefix(id, ServiceMaintPrefix)
}

// Maintenance is a set of nodes and instances that are in maintenance mode. The zero value is empty.
type Maintenance struct {
	covered map[[2]string]bool // the key is the node name and the service ID; the ID is "" for a whole node
}

// Note adds the node or instance that c puts into maintenance mode, if there is one.
func (m *Maintenance) Note(c *HealthCheck) {
	if c.Status == HealthPassing || !IsMaintenance(c.CheckID) {
		return
	}
	if m.covered == nil {
		m.covered = map[[2]string]bool{}
	}
	m.covered[[2]string{Fold(c.Node), Fold(c.ServiceID)}] = true
}

// Covers reports whether a node, or an instance on it, is in maintenance mode. For the node itself, serviceID is "".
func (m *Maintenance) Covers(node, serviceID string) bool {
	if m.covered == nil {
		return false
	}
	return m.covered[[2]string{Fold(node), ""}] || m.covered[[2]string{Fold(node), Fold(serviceID)}]
}

// MaintenanceOf returns the nodes and instances that these checks put into maintenance mode.
func MaintenanceOf(checks []*HealthCheck) (m Maintenance) {
	for _, c := range checks {
		m.Note(c)
	}
	return m
}

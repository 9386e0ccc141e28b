package wire

import "strings"

// IsMaintenance reports whether a check is the one that puts a node or an instance into maintenance mode.
func IsMaintenance(checkID string) bool {
	if !strings.HasPrefix(checkID, "_") {
		return false
	}
	id := Fold(checkID)
	return id == NodeMaint || strings.HasPrefix(id, ServiceMaintPrefix)
}

// Maintenance is a set of nodes and instances that are in maintenance mode. The zero value is empty.
type Maintenance struct{ of map[[2]string]bool } // by node, and service ID or ""

// Note adds what a check puts into maintenance mode, if anything.
func (m *Maintenance) Note(c *HealthCheck) {
	if c.Status == HealthPassing || !IsMaintenance(c.CheckID) {
		return
	}
	if m.of == nil {
		m.of = map[[2]string]bool{}
	}
	m.of[[2]string{Fold(c.Node), Fold(c.ServiceID)}] = true
}

// Covers reports whether a node, or an instance on it, is in maintenance mode. For the node itself, serviceID is "".
func (m *Maintenance) Covers(node, serviceID string) bool {
	return m.of != nil && (m.of[[2]string{Fold(node), ""}] || m.of[[2]string{Fold(node), Fold(serviceID)}])
}

// MaintenanceOf returns what these checks put into maintenance mode.
func MaintenanceOf(checks []*HealthCheck) (m Maintenance) {
	for _, c := range checks {
		m.Note(c)
	}
	return m
}

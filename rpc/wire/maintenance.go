package wire

import (
	"slices"
	"strings"
)

// IsMaintenance reports whether a check is the one that puts a node or an instance into maintenance mode.
func IsMaintenance(checkID string) bool {
	if !strings.HasPrefix(checkID, "_") { // a quick test, which saves Fold for most checks
		return false
	}
	id := Fold(checkID)
	return id == NodeMaint || strings.HasPrefix(id, ServiceMaintPrefix)
}

// InMaintenance reports whether an instance with these checks, its own and those of its node, is in maintenance mode.
func InMaintenance(checks []*HealthCheck) bool {
	return slices.ContainsFunc(checks, func(c *HealthCheck) bool { return c.Status != HealthPassing && IsMaintenance(c.CheckID) })
}

// MaintenanceCheck returns the check that puts an instance into maintenance mode, or the node if serviceID is "".
func MaintenanceCheck(node, serviceID, reason string) *HealthCheck {
	c := &HealthCheck{Node: node, CheckID: NodeMaint, Name: "Node Maintenance Mode", Status: HealthCritical, Notes: reason, Type: HealthMaint}
	if serviceID != "" {
		c.CheckID, c.Name, c.ServiceID = ServiceMaintPrefix+serviceID, "Service Maintenance Mode", serviceID
	}
	return c
}

// Maintenance is a set of nodes and instances that are in maintenance mode. The zero value is empty.
type Maintenance struct {
	covered map[maintenanceKey]bool
}

// maintenanceKey names an instance, or a whole node if serviceID is "". Both fields are in lower case (see Fold).
type maintenanceKey struct{ node, serviceID string }

// Note adds the node or instance that c puts into maintenance mode, if there is one.
func (m *Maintenance) Note(c *HealthCheck) {
	if c.Status == HealthPassing || !IsMaintenance(c.CheckID) {
		return
	}
	if m.covered == nil {
		m.covered = map[maintenanceKey]bool{}
	}
	m.covered[maintenanceKey{Fold(c.Node), Fold(c.ServiceID)}] = true
}

// Covers reports whether a node, or an instance on it, is in maintenance mode. For the node itself, serviceID is "".
func (m *Maintenance) Covers(node, serviceID string) bool {
	if m.covered == nil {
		return false
	}
	return m.covered[maintenanceKey{Fold(node), ""}] || m.covered[maintenanceKey{Fold(node), Fold(serviceID)}]
}

// MaintenanceOf returns the nodes and instances that these checks put into maintenance mode.
func MaintenanceOf(checks []*HealthCheck) (m Maintenance) {
	for _, c := range checks {
		m.Note(c)
	}
	return m
}

// NotSavedHeader is "true" in the HTTP response to a change that is in effect, but that the agent could not save in its data directory.
const NotSavedHeader = "X-Lictor-Not-Saved"

package httpapi

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

const (
	localHealthIDPath   = "/v1/agent/health/service/id/"
	localHealthNamePath = "/v1/agent/health/service/name/"
)

// localHealth is a service of this agent with the checks of the service and of the node.
type localHealth struct {
	AggregatedStatus string
	Service          *api.AgentService
	Checks           []localCheck
}

// localCheck is a check in the form of the client library, whose definition has all fields.
type localCheck struct {
	api.HealthCheck
	Interval, Timeout string
	Since             string `json:",omitempty"`
}

func newLocalCheck(c *wire.HealthCheck) localCheck {
	return localCheck{api.HealthCheck{
		Node: c.Node, CheckID: c.CheckID, Name: c.Name, Status: c.Status, Notes: c.Notes, Output: c.Output, Type: c.Type,
		ServiceID: c.ServiceID, ServiceName: c.ServiceName, ServiceTags: append([]string{}, c.ServiceTags...),
	}, c.Interval, c.Timeout, c.Since}
}

// bySeverity lists the states from the best to the worst.
var bySeverity = []string{wire.HealthPassing, wire.HealthWarning, wire.HealthCritical, wire.HealthMaint}

var healthCode = map[string]int{
	wire.HealthPassing: http.StatusOK, wire.HealthWarning: http.StatusTooManyRequests,
	wire.HealthCritical: http.StatusServiceUnavailable, wire.HealthMaint: http.StatusServiceUnavailable,
}

// state returns the state that a check counts as.
func state(c *wire.HealthCheck) string {
	switch {
	case wire.IsMaintenance(c.CheckID):
		return wire.HealthMaint
	case c.Status == wire.HealthPassing, c.Status == wire.HealthWarning:
		return c.Status
	}
	return wire.HealthCritical
}

func worst(a, b string) string {
	if slices.Index(bySeverity, b) > slices.Index(bySeverity, a) {
		return b
	}
	return a
}

// healthOf returns a service with the checks that apply to it.
func (a *API) healthOf(s *wire.NodeService) localHealth {
	h := localHealth{AggregatedStatus: wire.HealthPassing, Service: a.shownService(s), Checks: []localCheck{}}
	for _, c := range a.cfg.Backend.Registry().ChecksOf(s.ID) {
		h.Checks = append(h.Checks, newLocalCheck(c))
		h.AggregatedStatus = worst(h.AggregatedStatus, state(c))
	}
	return h
}

// wantsText returns whether the client wants a single word instead of JSON.
func wantsText(r *request) bool {
	switch r.q.get("format") {
	case "text":
		return true
	case "":
		return strings.HasPrefix(r.Header.Get("Accept"), "text/plain")
	}
	return false
}

// writeReason sets the header with the state. If the client wants only a word, it writes
// the whole answer and returns true.
func writeReason(w http.ResponseWriter, r *request, code int, word string) (done bool) {
	w.Header().Set("X-Consul-Reason", word)
	if wantsText(r) {
		writeText(w, code, word)
		return true
	}
	return false
}

func (a *API) localHealthByID(w http.ResponseWriter, r *request) error {
	id, err := r.name(localHealthIDPath, "Missing service ID")
	if err != nil {
		return err
	}
	c, err := a.registrant(r)
	if err != nil {
		return err
	}
	s, err := c.service(id, acl.Read)
	if err != nil {
		return err
	}
	h := localHealth{AggregatedStatus: wire.HealthCritical}
	code, word := http.StatusNotFound, "ServiceId "+id[:min(len(id), 200)]+" not found"
	if s != nil {
		h = a.healthOf(s)
		code, word = healthCode[h.AggregatedStatus], h.AggregatedStatus
	}
	if !writeReason(w, r, code, word) {
		a.writeStatus(w, r, code, h)
	}
	return nil
}

// localHealthByName answers with all services of a name. The status is that of the worst
// one.
func (a *API) localHealthByName(w http.ResponseWriter, r *request) error {
	name, err := r.name(localHealthNamePath, "Missing service name")
	if err != nil {
		return err
	}
	if err := a.require(r, acl.Service, name, acl.Read); err != nil {
		return err
	}
	services := a.cfg.Backend.Registry().Services()
	maps.DeleteFunc(services, func(_ string, s *wire.NodeService) bool { return !wire.SameName(s.Service, name) })
	code, word := http.StatusNotFound, "ServiceName "+name[:min(len(name), 200)]+" Not Found"
	list := []localHealth{}
	total := wire.HealthPassing
	for _, id := range slices.Sorted(maps.Keys(services)) {
		h := a.healthOf(services[id])
		list = append(list, h)
		total = worst(total, h.AggregatedStatus)
		code, word = healthCode[total], total
	}
	if !writeReason(w, r, code, word) {
		a.writeStatus(w, r, code, list)
	}
	return nil
}

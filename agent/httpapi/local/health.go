package local

import (
	"net/http"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file answers /v1/agent/health/service from this agent's own registry, without the servers. The HTTP status tells the health of
// the service, so that a load balancer can use the route as its check.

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
		ServiceID: c.ServiceID, ServiceName: c.ServiceName, ServiceTags: handler.OrEmpty(c.ServiceTags),
	}, c.Interval, c.Timeout, c.Since}
}

// bySeverity lists the states from the best to the worst.
var bySeverity = []string{wire.HealthPassing, wire.HealthWarning, wire.HealthCritical, wire.HealthMaint}

var healthCode = map[string]int{
	wire.HealthPassing: http.StatusOK, wire.HealthWarning: http.StatusTooManyRequests,
	wire.HealthCritical: http.StatusServiceUnavailable, wire.HealthMaint: http.StatusServiceUnavailable,
}

// effectiveState returns the state that a check counts as. An unknown status counts as critical.
func effectiveState(c *wire.HealthCheck) string {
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
	h := localHealth{AggregatedStatus: wire.HealthPassing, Service: a.apiService(s), Checks: []localCheck{}}
	for _, c := range a.Agent.Registry().ChecksOf(s.ID) {
		h.Checks = append(h.Checks, newLocalCheck(c))
		h.AggregatedStatus = worst(h.AggregatedStatus, effectiveState(c))
	}
	return h
}

// writeHealth answers with v as JSON, or only with reason if the client asks for text.
func (a *API) writeHealth(w http.ResponseWriter, r *handler.Request, code int, reason string, v any) error {
	w.Header().Set("X-Consul-Reason", reason)
	format := r.Params.Get("format")
	acceptsText := format == "" && strings.HasPrefix(r.Header.Get("Accept"), "text/plain")
	if format == "text" || acceptsText {
		handler.WriteText(w, code, reason)
		return nil
	}
	return r.WriteStatus(w, code, v)
}

// HealthByID serves GET /v1/agent/health/service/id/ID.
func (a *API) HealthByID(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	c, err := a.registrant(r)
	if err != nil {
		return err
	}
	s, err := c.service(id, acl.Read)
	if err != nil {
		return err
	}
	h := localHealth{AggregatedStatus: wire.HealthCritical}
	code, reason := http.StatusNotFound, "ServiceId "+id[:min(len(id), 200)]+" not found"
	if s != nil {
		h = a.healthOf(s)
		code, reason = healthCode[h.AggregatedStatus], h.AggregatedStatus
	}
	return a.writeHealth(w, r, code, reason, h)
}

// HealthByName answers with all services of a name. The status is that of the worst
// one.
func (a *API) HealthByName(w http.ResponseWriter, r *handler.Request) error {
	name := r.Name()
	if err := r.Require(acl.Service, name, acl.Read); err != nil {
		return err
	}
	code, reason := http.StatusNotFound, "ServiceName "+name[:min(len(name), 200)]+" Not Found"
	list := []localHealth{}
	worstState := wire.HealthPassing
	for _, s := range a.Agent.Registry().ServicesNamed(name) {
		h := a.healthOf(s)
		list = append(list, h)
		worstState = worst(worstState, h.AggregatedStatus)
		code, reason = healthCode[worstState], worstState
	}
	return a.writeHealth(w, r, code, reason, list)
}

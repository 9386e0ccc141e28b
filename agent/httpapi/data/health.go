package data

import (
	"net/http"
	"strconv"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/views"
	"lictor/rpc/wire"
)

// HealthNode serves GET /v1/health/node/NODE.
func (a *API) HealthNode(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthNodeChecks, nodeRequest(r))
}

// HealthChecks serves GET /v1/health/checks/SERVICE.
func (a *API) HealthChecks(w http.ResponseWriter, r *handler.Request) error {
	req := serviceRequest(r)
	req.TagFilter, req.ServiceTags = false, nil // this route has no ?tag, and servers of Consul refuse a request with tags
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthServiceChecks, req)
}

// HealthState serves GET /v1/health/state/STATE.
func (a *API) HealthState(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ChecksInStateRequest{Datacenter: r.DC(), State: r.Name(), NodeMetaFilters: r.Params.Pairs("node-meta"), Source: r.Near()}
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthChecksInState, req)
}

// HealthService answers with the instances of a service, and their checks.
func (a *API) HealthService(w http.ResponseWriter, r *handler.Request) error {
	return a.healthInstances(w, r, serviceRequest(r))
}

// HealthConnect is like HealthService, for the instances that take part in a service mesh.
func (a *API) HealthConnect(w http.ResponseWriter, r *handler.Request) error {
	req := serviceRequest(r)
	req.Connect = true
	return a.healthInstances(w, r, req)
}

// healthInstances answers with the instances that req selects. If possible, a blocking query or a cached read is answered from this agent's
// view, a local copy of the service's instances (view.go). Such a request may be parked: the handler returns, the listener keeps
// the connection, and the request comes here a second time when its wait ends. All other requests go to the servers, or to the cache.
func (a *API) healthInstances(w http.ResponseWriter, r *handler.Request, req *wire.ServiceSpecificRequest) error {
	onlyPassing, err := r.Params.Bool("passing")
	if err != nil {
		return err
	}
	if err := a.Servers.ParseOptions(r, handler.CacheableRead, req.Options()); err != nil {
		return err
	}
	if r.Resumed.AnswerNow { // while the request was parked, its rights have changed or the servers were restored
		req.MinQueryIndex, req.MaxQueryTime = 0, 0
	}
	if onlyPassing {
		req.HealthFilterType = wire.HealthFilterPassing
	}
	read := a.Servers.NewRead(wire.MethodHealthServiceNodes, req, a.translator(req.Datacenter))
	read.Name += " " + strconv.FormatBool(onlyPassing) // a view tells its answers apart by this name
	if a.viewMayAnswer(r, req) && a.mayReadAllInstances(r, req) {
		if answered, err := a.answerFromView(w, r, read, req, onlyPassing); answered || err != nil {
			return err
		}
	} else if _, waitedForView := r.Resumed.Change.(*views.Ticket); waitedForView {
		// The view could answer this request before it was parked, so its token has lost rights since. Answer at once.
		req.MinQueryIndex, req.MaxQueryTime = 0, 0
	}
	return a.Servers.Serve(w, r, handler.CacheableRead, read)
}

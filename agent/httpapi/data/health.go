package data

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/agent/httpapi/views"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

func encodeChecks(enc reads.Encoders, reply *wire.IndexedHealthChecks) (*reads.Answer, error) {
	return enc.List(reply, reply.HealthChecks, apijson.AppendCheck), nil
}

// HealthNode serves GET /v1/health/node/NODE.
func (a *API) HealthNode(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthNodeChecks, nodeRequest(r), encodeChecks)
}

// HealthChecks serves GET /v1/health/checks/SERVICE.
func (a *API) HealthChecks(w http.ResponseWriter, r *handler.Request) error {
	req := serviceRequest(r)
	req.TagFilter, req.ServiceTags = false, nil // this route has no ?tag, and servers of Consul refuse a request with tags
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthServiceChecks, req, encodeChecks)
}

// HealthState serves GET /v1/health/state/STATE.
func (a *API) HealthState(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ChecksInStateRequest{Datacenter: r.DC(), State: r.Name(), NodeMetaFilters: r.Params.Pairs("node-meta"), Source: r.Near()}
	return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodHealthChecksInState, req, encodeChecks)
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
	name := wire.MethodHealthServiceNodes + " " + strconv.FormatBool(onlyPassing) // part of the cache key, because req does not have ?passing
	read := reads.Read{Name: name, Req: req, Fetch: a.instancesFetcher(req.Datacenter, onlyPassing)}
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

// instancesFetcher returns the reads.FetchFunc for the instances of a service in a datacenter. For this agent's own datacenter, the servers
// encode the JSON, which saves a conversion on both sides. For other datacenters, and if the servers lack that method, this agent
// encodes it.
func (a *API) instancesFetcher(dc string, onlyPassing bool) reads.FetchFunc {
	encodeHere := func(enc reads.Encoders, reply *wire.IndexedCheckServiceNodes) (*reads.Answer, error) {
		return enc.EncodeLimited(reads.Weight(reply), func(b []byte) ([]byte, error) {
			return apijson.AppendInstances(b, wanAll(a.translates(dc), reply.Nodes, wanInstance), onlyPassing, a.MaxResponse)
		})
	}
	return func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		if a.Servers.IsLocal(dc) {
			asJSON := &wire.ServiceNodesJSONRequest{ServiceSpecificRequest: *req.(*wire.ServiceSpecificRequest), Passing: onlyPassing}
			encoded, err := a.Servers.SendToLictor[wire.EncodedAnswer](ctx, wire.MethodHealthServiceNodesJSON, asJSON)
			if err == nil {
				return &reads.Answer{Meta: encoded.QueryMeta, Body: encoded.Body}, nil
			}
			if !errors.Is(err, wire.ErrNoMethod) {
				return nil, err
			}
		}
		return a.Servers.Fetch(ctx, wire.MethodHealthServiceNodes, req, encodeHere)
	}
}

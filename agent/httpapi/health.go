package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

func encodeChecks(a *API, reply *wire.IndexedHealthChecks) (*reads.Answer, error) {
	return listAnswer(a, reply, reply.HealthChecks, apijson.AppendCheck), nil
}

func (a *API) healthNode(w http.ResponseWriter, r *Request) error {
	return answerRead(a, w, r, DiscoveryRead, wire.MethodHealthNodeChecks, r.nodeRequest(), encodeChecks)
}

func (a *API) healthChecks(w http.ResponseWriter, r *Request) error {
	req := a.serviceRequest(r)
	req.TagFilter, req.ServiceTags = false, nil // this route has no ?tag, and servers of Consul refuse a request with tags
	return answerRead(a, w, r, DiscoveryRead, wire.MethodHealthServiceChecks, req, encodeChecks)
}

func (a *API) healthState(w http.ResponseWriter, r *Request) error {
	req := &wire.ChecksInStateRequest{Datacenter: r.DC(), State: r.Name(), NodeMetaFilters: r.Params.Pairs("node-meta"), Source: a.near(r)}
	return answerRead(a, w, r, DiscoveryRead, wire.MethodHealthChecksInState, req, encodeChecks)
}

// healthService answers with the instances of a service. If possible, a blocking query or a cached read is answered from this agent's
// view, a local copy of the service's instances (read_view.go). Such a request may be parked: the handler returns, the listener keeps
// the connection, and the request comes here a second time when its wait ends. All other requests go to the servers, or to the cache.
func (a *API) healthService(w http.ResponseWriter, r *Request) error {
	req := a.serviceRequest(r)
	onlyPassing, err := r.Params.Bool("passing")
	if err != nil {
		return err
	}
	if err := a.parseReadOptions(r, CacheableRead, req.Options()); err != nil {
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
	} else if r.Resumed.WasParked() {
		// The view could answer this request before it was parked, so its token has lost rights since. Answer at once.
		req.MinQueryIndex, req.MaxQueryTime = 0, 0
	}
	return a.serveRead(w, r, CacheableRead, read)
}

// missingMethodTTL is how long the API avoids an RPC method after a server did not know it.
const missingMethodTTL = time.Minute

// methodInDC is an RPC method of the servers of one datacenter.
type methodInDC struct{ datacenter, method string }

// callLictor is like sendRead, for a method that only Lictor's servers have. It returns wire.ErrNoMethod if the servers do not
// know the method, and for a while after that without asking them.
func callLictor[R any, P withMeta[R]](ctx context.Context, a *API, method string, req wire.ReadRequest) (P, error) {
	key := methodInDC{cmp.Or(req.RequestDatacenter(), a.cfg.Data.Datacenter), method}
	if at, ok := a.missingMethods.Load(key); ok && time.Since(at.(time.Time)) < missingMethodTTL {
		return nil, wire.ErrNoMethod
	}
	reply, err := sendRead[R, P](ctx, a, method, req)
	if errors.Is(err, wire.ErrNoMethod) {
		a.missingMethods.Store(key, time.Now())
	}
	return reply, err
}

// instancesFetcher returns the reads.FetchFunc for the instances of a service in a datacenter. For this agent's own datacenter, the servers
// encode the JSON, which saves a conversion on both sides. For other datacenters, and if the servers lack that method, this agent
// encodes it.
func (a *API) instancesFetcher(dc string, onlyPassing bool) reads.FetchFunc {
	encodeHere := fetcher(a, wire.MethodHealthServiceNodes, func(a *API, reply *wire.IndexedCheckServiceNodes) (*reads.Answer, error) {
		return a.newLimitedAnswer(reads.Weight(reply), func(b []byte) ([]byte, error) {
			return apijson.AppendInstances(b, wanAll(a.translates(dc), reply.Nodes, wanInstance), onlyPassing, a.cfg.Data.MaxResponse)
		})
	})
	if !a.isLocal(dc) {
		return encodeHere
	}
	return func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		asJSON := &wire.ServiceNodesJSONRequest{ServiceSpecificRequest: *req.(*wire.ServiceSpecificRequest), Passing: onlyPassing}
		encoded, err := callLictor[wire.EncodedAnswer](ctx, a, wire.MethodHealthServiceNodesJSON, asJSON)
		switch {
		case errors.Is(err, wire.ErrNoMethod):
			return encodeHere(ctx, req)
		case err != nil:
			return nil, err
		}
		return &reads.Answer{Meta: encoded.QueryMeta, Body: encoded.Body}, nil
	}
}

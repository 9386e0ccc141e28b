package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
)

const (
	healthNodePath    = "/v1/health/node/"
	healthChecksPath  = "/v1/health/checks/"
	healthStatePath   = "/v1/health/state/"
	healthServicePath = "/v1/health/service/"
)

func appendIndexedChecks(b []byte, reply *wire.IndexedHealthChecks) []byte {
	return answers.AppendChecks(b, reply.HealthChecks)
}

func (a *API) healthNode(w http.ResponseWriter, r *request) error {
	req, err := r.ofNode(healthNodePath)
	if err != nil {
		return err
	}
	return answer(a, w, r, discovery, wire.MethodHealthNodeChecks, req, "", appendIndexedChecks)
}

func (a *API) healthChecks(w http.ResponseWriter, r *request) error {
	req, err := a.ofService(r, healthChecksPath)
	if err != nil {
		return err
	}
	return answer(a, w, r, discovery, wire.MethodHealthServiceChecks, req, "", appendIndexedChecks)
}

func (a *API) healthState(w http.ResponseWriter, r *request) error {
	state, err := r.name(healthStatePath, "Missing check state")
	if err != nil {
		return err
	}
	req := &wire.ChecksInStateRequest{Datacenter: r.dc(), State: state, NodeMetaFilters: r.q.pairs("node-meta"), Source: a.near(r)}
	return answer(a, w, r, discovery, wire.MethodHealthChecksInState, req, "", appendIndexedChecks)
}

func (a *API) healthService(w http.ResponseWriter, r *request) error {
	req, err := a.ofService(r, healthServicePath)
	if err != nil {
		return err
	}
	passing, err := r.q.boolean("passing")
	if err != nil {
		return err
	}
	variant := ""
	if passing {
		variant = "passing"
	}
	encode := func(b []byte, reply *wire.IndexedCheckServiceNodes) []byte {
		return answers.AppendInstances(b, reply.Nodes, passing)
	}
	read := cachedRead{
		method: wire.MethodHealthServiceNodes, req: req, variant: variant, refresh: true,
		fetch: func(ctx context.Context, req wire.ReadRequest) ([]byte, *wire.QueryMeta, error) {
			return a.serviceNodes(ctx, req.(*wire.ServiceSpecificRequest), passing, encode)
		},
	}
	if req.Datacenter != "" && req.Datacenter != a.cfg.Data.Datacenter {
		wan := a.translates(req.Datacenter)
		read.fetch = func(ctx context.Context, req wire.ReadRequest) ([]byte, *wire.QueryMeta, error) {
			reply, err := call[wire.IndexedCheckServiceNodes](ctx, a, wire.MethodHealthServiceNodes, req)
			if err != nil {
				return nil, nil, err
			}
			reply.Nodes = wanAll(wan, reply.Nodes, wanInstance)
			return encode(nil, reply), reply.Meta(), nil
		}
	}
	if err := a.options(r, cacheable, req.Options()); err != nil {
		return err
	}
	if a.viewable(r, req) && a.seesInstances(r, req) {
		if answered, err := a.answerViewed(w, r, read, req, passing); answered || err != nil {
			return err
		}
	}
	return a.answerRead(w, r, cacheable, read)
}

// plainFor is how long the API avoids an RPC method after a server did not know it.
const plainFor = time.Minute

// callOwn is like call, for a method that only Lictor's servers have. It returns wire.ErrNoMethod if the servers do not
// know the method, and for a while after that without asking them.
func callOwn[R any, P withMeta[R]](ctx context.Context, a *API, method string, req wire.ReadRequest) (P, error) {
	key := [2]string{cmp.Or(req.RequestDatacenter(), a.cfg.Data.Datacenter), method}
	if at, ok := a.unknown.Load(key); ok && time.Since(at.(time.Time)) < plainFor {
		return nil, wire.ErrNoMethod
	}
	reply, err := call[R, P](ctx, a, method, req)
	if errors.Is(err, wire.ErrNoMethod) {
		a.unknown.Store(key, time.Now())
	}
	return reply, err
}

// serviceNodes returns the encoded instances of a service. The servers encode them, or
// this agent does if the servers cannot.
func (a *API) serviceNodes(ctx context.Context, req *wire.ServiceSpecificRequest, passing bool,
	encode func([]byte, *wire.IndexedCheckServiceNodes) []byte) ([]byte, *wire.QueryMeta, error) {
	encoded, err := callOwn[wire.EncodedAnswer](ctx, a, wire.MethodHealthServiceNodesJSON, &wire.ServiceNodesJSONRequest{ServiceSpecificRequest: *req, Passing: passing})
	if err == nil {
		return encoded.Body, encoded.Meta(), nil
	}
	if !errors.Is(err, wire.ErrNoMethod) {
		return nil, nil, err
	}
	reply, err := call[wire.IndexedCheckServiceNodes](ctx, a, wire.MethodHealthServiceNodes, req)
	if err != nil {
		return nil, nil, err
	}
	return encode(nil, reply), reply.Meta(), nil
}

package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
)

func appendIndexedChecks(b []byte, reply *wire.IndexedHealthChecks) []byte {
	return answers.AppendChecks(b, reply.HealthChecks)
}

func (a *API) healthNode(w http.ResponseWriter, r *request) error {
	return answerRead(a, w, r, discovery, wire.MethodHealthNodeChecks, r.ofNode(), appendIndexedChecks)
}

func (a *API) healthChecks(w http.ResponseWriter, r *request) error {
	return answerRead(a, w, r, discovery, wire.MethodHealthServiceChecks, a.ofService(r), appendIndexedChecks)
}

func (a *API) healthState(w http.ResponseWriter, r *request) error {
	req := &wire.ChecksInStateRequest{Datacenter: r.dc(), State: r.name(), NodeMetaFilters: r.q.pairs("node-meta"), Source: a.near(r)}
	return answerRead(a, w, r, discovery, wire.MethodHealthChecksInState, req, appendIndexedChecks)
}

func (a *API) healthService(w http.ResponseWriter, r *request) error {
	req := a.ofService(r)
	passing, err := r.q.boolean("passing")
	if err != nil {
		return err
	}
	if err := a.options(r, cacheable, req.Options()); err != nil {
		return err
	}
	read := read{name: wire.MethodHealthServiceNodes + " " + strconv.FormatBool(passing), req: req, fetch: a.instances(req.Datacenter, passing)}
	if a.viewable(r, req) && a.seesInstances(r, req) {
		if answered, err := a.answerViewed(w, r, read, req, passing); answered || err != nil {
			return err
		}
	}
	return a.serveRead(w, r, cacheable, read)
}

// plainFor is how long the API avoids an RPC method after a server did not know it.
const plainFor = time.Minute

// callLictor is like call, for a method that only Lictor's servers have. It returns wire.ErrNoMethod if the servers do not
// know the method, and for a while after that without asking them.
func callLictor[R any, P withMeta[R]](ctx context.Context, a *API, method string, req wire.ReadRequest) (P, error) {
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

// instances returns the fetchFunc for the instances of a service in a datacenter. The servers of this datacenter encode them,
// which saves them and this agent the conversion. Otherwise, and if the servers cannot, this agent does.
func (a *API) instances(dc string, passing bool) fetchFunc {
	encodeHere := fetcher(a, wire.MethodHealthServiceNodes, func(b []byte, reply *wire.IndexedCheckServiceNodes) []byte {
		return answers.AppendInstances(b, wanAll(a.translates(dc), reply.Nodes, wanInstance), passing)
	})
	if !a.isLocal(dc) {
		return encodeHere
	}
	return func(ctx context.Context, req wire.ReadRequest) (*answer, error) {
		asJSON := &wire.ServiceNodesJSONRequest{ServiceSpecificRequest: *req.(*wire.ServiceSpecificRequest), Passing: passing}
		encoded, err := callLictor[wire.EncodedAnswer](ctx, a, wire.MethodHealthServiceNodesJSON, asJSON)
		switch {
		case errors.Is(err, wire.ErrNoMethod):
			return encodeHere(ctx, req)
		case err != nil:
			return nil, err
		}
		return &answer{meta: encoded.QueryMeta, body: encoded.Body}, nil
	}
}

package data

import (
	"context"
	"net/http"

	"lictor/agent/config/decode"
	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// serviceBody is a service in a registration or a transaction. It also accepts the fields that clients have read, and that have no
// effect.
type serviceBody struct {
	wire.NodeService
	Datacenter, ContentHash string
	AI                      any
}

// service returns the service. It ignores weights that are both zero, because clients that do not
// know weights send zeros.
func (b *serviceBody) service() *wire.NodeService {
	if w := b.Weights; w != nil && *w == (wire.Weights{}) {
		b.Weights = nil
	}
	return &b.NodeService
}

// CatalogRegister serves PUT /v1/catalog/register.
func (a *API) CatalogRegister(w http.ResponseWriter, r *handler.Request) error {
	body := struct {
		Datacenter, ID, Node, Address string
		TaggedAddresses               map[string]string
		NodeMeta                      map[string]string `also:"Meta"` // answers call this field Meta, and a client may send back a node that it has read
		Locality                      *wire.Locality
		Service                       *serviceBody
		Check                         *wire.HealthCheck
		Checks                        []*wire.HealthCheck
		SkipNodeUpdate                bool
		PeerName                      string
		Token                         decode.Ignored `also:"CreateIndex ModifyIndex"`
	}{Datacenter: r.DC()}
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	req := &wire.RegisterRequest{
		Datacenter: body.Datacenter, ID: body.ID, Node: body.Node, Address: body.Address,
		TaggedAddresses: body.TaggedAddresses, NodeMeta: body.NodeMeta,
		Locality: body.Locality, Check: body.Check, Checks: body.Checks, SkipNodeUpdate: body.SkipNodeUpdate, PeerName: body.PeerName,
		AllFields: true,
	}
	if body.Service != nil {
		req.Service = body.Service.service()
	}
	handler.LimitOutputs(a.MaxCheckOutput, req.Check)
	handler.LimitOutputs(a.MaxCheckOutput, req.Checks...)
	r.PutToken(req)
	if err := a.Servers.Call(r, wire.MethodCatalogRegister, req, &wire.Empty{}); err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// CatalogDeregister serves PUT /v1/catalog/deregister.
func (a *API) CatalogDeregister(w http.ResponseWriter, r *handler.Request) error {
	body := struct {
		Datacenter, Node, ServiceID, CheckID, Address, PeerName string
		Token                                                   decode.Ignored
	}{Datacenter: r.DC()}
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	req := &wire.DeregisterRequest{
		Datacenter: body.Datacenter, Node: body.Node, ServiceID: body.ServiceID, CheckID: body.CheckID, PeerName: body.PeerName,
	}
	r.PutToken(req)
	if err := a.Servers.Call(r, wire.MethodCatalogDeregister, req, &wire.Empty{}); err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// CatalogDatacenters answers without an index, because the list does not come from the
// state store.
func (a *API) CatalogDatacenters(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.DatacentersRequest{OnlyReachable: r.Params.Flag("reachable")}
	if err := a.Servers.ParseOptions(r, handler.CacheableRead, &req.QueryOptions); err != nil {
		return err
	}
	read := reads.Read{Name: wire.MethodCatalogListDatacenters, Req: req, Volatile: true, SameForAll: true}
	read.Fetch = func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		var dcs []string
		if err := a.Servers.RPC(ctx, wire.MethodCatalogListDatacenters, req, &dcs); err != nil {
			return nil, handler.RPCError(err)
		}
		return &reads.Answer{Body: apijson.AppendStrings(nil, dcs)}, nil
	}
	if !req.UseCache {
		got, err := read.Fetch(r.Context(), req)
		if err != nil {
			return err
		}
		return r.WriteAnswer(w, got)
	}
	got, age, hit, err := a.Servers.Cache.Get(r.Context(), cache.AnyRights, read) // the list is the same for all tokens
	if err != nil {
		return err
	}
	cache.SetHeaders(w.Header(), hit, age)
	return r.WriteEncoded(w, http.StatusOK, got.Body)
}

// CatalogNodes serves GET /v1/catalog/nodes.
func (a *API) CatalogNodes(w http.ResponseWriter, r *handler.Request) error {
	return a.answerWithAddresses(w, r, handler.DiscoveryRead, wire.MethodCatalogListNodes, r.DatacenterRequest())
}

// CatalogServices serves GET /v1/catalog/services.
func (a *API) CatalogServices(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.CacheableRead, wire.MethodCatalogListServices, r.DatacenterRequest())
}

// CatalogService serves GET /v1/catalog/service/SERVICE.
func (a *API) CatalogService(w http.ResponseWriter, r *handler.Request) error {
	return a.answerWithAddresses(w, r, handler.CacheableRead, wire.MethodCatalogServiceNodes, serviceRequest(r))
}

// CatalogConnect is like CatalogService, for the instances that take part in a service mesh.
func (a *API) CatalogConnect(w http.ResponseWriter, r *handler.Request) error {
	req := serviceRequest(r)
	req.Connect = true
	return a.answerWithAddresses(w, r, handler.CacheableRead, wire.MethodCatalogServiceNodes, req)
}

// CatalogNode serves GET /v1/catalog/node/NODE.
func (a *API) CatalogNode(w http.ResponseWriter, r *handler.Request) error {
	return a.answerWithAddresses(w, r, handler.DiscoveryRead, wire.MethodCatalogNodeServices, nodeRequest(r))
}

// CatalogNodeServices serves GET /v1/catalog/node-services/NODE.
func (a *API) CatalogNodeServices(w http.ResponseWriter, r *handler.Request) error {
	req := nodeRequest(r)
	req.MergeCentralConfig = r.Params.Flag("merge-central-config")
	return a.answerWithAddresses(w, r, handler.DiscoveryRead, wire.MethodCatalogNodeServiceList, req)
}

// nodeRequest returns a request about the node in the path.
func nodeRequest(r *handler.Request) *wire.NodeSpecificRequest {
	return &wire.NodeSpecificRequest{Datacenter: r.DC(), Node: r.Name()}
}

// serviceRequest returns a request about the service in the path.
func serviceRequest(r *handler.Request) *wire.ServiceSpecificRequest {
	return &wire.ServiceSpecificRequest{
		Datacenter: r.DC(), ServiceName: r.Name(), NodeMetaFilters: r.Params.Pairs("node-meta"), Source: r.Near(),
		ServiceTags: r.Params.All("tag"), TagFilter: r.Params.Has("tag"), MergeCentralConfig: r.Params.Flag("merge-central-config"),
	}
}

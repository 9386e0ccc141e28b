package httpapi

import (
	"context"
	"net/http"

	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

const (
	catalogRegisterPath     = "/v1/catalog/register"
	catalogServicePath      = "/v1/catalog/service/"
	catalogNodePath         = "/v1/catalog/node/"
	catalogNodeServicesPath = "/v1/catalog/node-services/"
)

func (a *API) catalogRegister(w http.ResponseWriter, r *Request) error {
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
		Token                         ignored `also:"CreateIndex ModifyIndex"`
	}{Datacenter: r.DC()}
	if err := decodeBody(w, r, &body); err != nil {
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
	a.limitOutputs(req.Check)
	a.limitOutputs(req.Checks...)
	r.PutToken(req)
	if err := a.callServers(r, wire.MethodCatalogRegister, req, &wire.Empty{}); err != nil {
		return err
	}
	return a.writeBool(w, r, true)
}

func (a *API) catalogDeregister(w http.ResponseWriter, r *Request) error {
	body := struct {
		Datacenter, Node, ServiceID, CheckID, Address, PeerName string
		Token                                                   ignored
	}{Datacenter: r.DC()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req := &wire.DeregisterRequest{
		Datacenter: body.Datacenter, Node: body.Node, ServiceID: body.ServiceID, CheckID: body.CheckID, PeerName: body.PeerName,
	}
	r.PutToken(req)
	if err := a.callServers(r, wire.MethodCatalogDeregister, req, &wire.Empty{}); err != nil {
		return err
	}
	return a.writeBool(w, r, true)
}

// catalogDatacenters answers without an index, because the list does not come from the
// state store.
func (a *API) catalogDatacenters(w http.ResponseWriter, r *Request) error {
	req := &wire.DatacentersRequest{OnlyReachable: r.Params.Flag("reachable")}
	if err := a.parseReadOptions(r, CacheableRead, &req.QueryOptions); err != nil {
		return err
	}
	read := reads.Read{Name: wire.MethodCatalogListDatacenters, Req: req, Volatile: true, SameForAll: true}
	read.Fetch = func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		var dcs []string
		if err := a.cfg.Backend.RPC(ctx, wire.MethodCatalogListDatacenters, req, &dcs); err != nil {
			return nil, RPCError(err)
		}
		return &reads.Answer{Body: apijson.AppendStrings(nil, dcs)}, nil
	}
	if !req.UseCache {
		got, err := read.Fetch(r.Context(), req)
		if err != nil {
			return err
		}
		return a.writeAnswer(w, r, got)
	}
	got, age, hit, err := a.cache.Get(r.Context(), reads.AnyRights, read) // the list is the same for all tokens
	if err != nil {
		return err
	}
	setCacheHeaders(w.Header(), hit, age)
	return a.writeEncoded(w, r, http.StatusOK, got.Body)
}

func (a *API) catalogNodes(w http.ResponseWriter, r *Request) error {
	wan := a.translates(r.DC())
	encode := func(a *API, reply *wire.IndexedNodes) (*reads.Answer, error) {
		return listAnswer(a, reply, wanAll(wan, reply.Nodes, wanNode), apijson.AppendNode), nil
	}
	return answerRead(a, w, r, DiscoveryRead, wire.MethodCatalogListNodes, a.datacenterRequest(r), encode)
}

func (a *API) catalogServices(w http.ResponseWriter, r *Request) error {
	encode := func(a *API, reply *wire.IndexedServices) (*reads.Answer, error) {
		return a.newAnswer(len(reply.Services), func(b []byte) []byte {
			return apijson.AppendMap(b, reply.Services, `{}`, apijson.AppendStrings)
		}), nil
	}
	return answerRead(a, w, r, CacheableRead, wire.MethodCatalogListServices, a.datacenterRequest(r), encode)
}

func (a *API) catalogService(w http.ResponseWriter, r *Request) error {
	wan := a.translates(r.DC())
	encode := func(a *API, reply *wire.IndexedServiceNodes) (*reads.Answer, error) {
		return a.newLimitedAnswer(len(reply.ServiceNodes), func(b []byte) ([]byte, error) { // each instance repeats its node
			return apijson.AppendUpTo(b, wanAll(wan, reply.ServiceNodes, wanServiceNode), apijson.AppendServiceNode, a.cfg.Data.MaxResponse)
		})
	}
	return answerRead(a, w, r, CacheableRead, wire.MethodCatalogServiceNodes, a.serviceRequest(r), encode)
}

func (a *API) catalogNode(w http.ResponseWriter, r *Request) error {
	wan := a.translates(r.DC())
	encode := func(a *API, reply *wire.IndexedNodeServices) (*reads.Answer, error) {
		return a.newAnswer(reads.Weight(reply), func(b []byte) []byte {
			return apijson.AppendNodeServices(b, wanNodeServices(wan, reply.NodeServices))
		}), nil
	}
	return answerRead(a, w, r, DiscoveryRead, wire.MethodCatalogNodeServices, r.nodeRequest(), encode)
}

func (a *API) catalogNodeServices(w http.ResponseWriter, r *Request) error {
	req := r.nodeRequest()
	req.MergeCentralConfig = r.Params.Flag("merge-central-config")
	wan := a.translates(req.Datacenter)
	encode := func(a *API, reply *wire.IndexedNodeServiceList) (*reads.Answer, error) {
		list := reply.NodeServices
		if wan {
			list.Node, list.Services = wanNode(list.Node), wanAll(wan, list.Services, wanService)
		}
		return a.newAnswer(reads.Weight(reply), func(b []byte) []byte { return apijson.AppendNodeServiceList(b, &list) }), nil
	}
	return answerRead(a, w, r, DiscoveryRead, wire.MethodCatalogNodeServiceList, req, encode)
}

package httpapi

import (
	"context"
	"net/http"

	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
)

const (
	catalogRegisterPath     = "/v1/catalog/register"
	catalogServicePath      = "/v1/catalog/service/"
	catalogNodePath         = "/v1/catalog/node/"
	catalogNodeServicesPath = "/v1/catalog/node-services/"
)

func (a *API) catalogRegister(w http.ResponseWriter, r *request) error {
	body := struct {
		Datacenter, ID, Node, Address string
		TaggedAddresses               map[string]string
		NodeMeta                      map[string]string `also:"Meta"` // as in a node that the client has read
		Locality                      *wire.Locality
		Service                       *serviceBody
		Check                         *wire.HealthCheck
		Checks                        []*wire.HealthCheck
		SkipNodeUpdate                bool
		PeerName                      string
		Token                         ignored `also:"CreateIndex ModifyIndex"`
	}{Datacenter: r.dc()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req := &wire.RegisterRequest{
		Datacenter: body.Datacenter, ID: body.ID, Node: body.Node, Address: body.Address, TaggedAddresses: body.TaggedAddresses, NodeMeta: body.NodeMeta,
		Locality: body.Locality, Check: body.Check, Checks: body.Checks, SkipNodeUpdate: body.SkipNodeUpdate, PeerName: body.PeerName,
	}
	if body.Service != nil {
		req.Service = body.Service.service()
	}
	r.putToken(req)
	return a.confirm(w, r, wire.MethodCatalogRegister, req, &wire.Empty{})
}

func (a *API) catalogDeregister(w http.ResponseWriter, r *request) error {
	body := struct {
		Datacenter, Node, ServiceID, CheckID, Address, PeerName string
		Token                                                   ignored
	}{Datacenter: r.dc()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req := &wire.DeregisterRequest{Datacenter: body.Datacenter, Node: body.Node, ServiceID: body.ServiceID, CheckID: body.CheckID, PeerName: body.PeerName}
	r.putToken(req)
	return a.confirm(w, r, wire.MethodCatalogDeregister, req, &wire.Empty{})
}

// catalogDatacenters answers without an index, because the list does not come from the
// state store.
func (a *API) catalogDatacenters(w http.ResponseWriter, r *request) error {
	req := &wire.DatacentersRequest{}
	if err := a.options(r, cacheable, &req.QueryOptions); err != nil {
		return err
	}
	read := read{name: wire.MethodCatalogListDatacenters, req: req, volatile: true}
	read.fetch = func(ctx context.Context, req wire.ReadRequest) (*answer, error) {
		var dcs []string
		if err := a.cfg.Backend.RPC(ctx, wire.MethodCatalogListDatacenters, req, &dcs); err != nil {
			return nil, rpcError(err)
		}
		return &answer{body: answers.AppendStrings(nil, dcs)}, nil
	}
	if !req.UseCache {
		got, err := read.fetch(r.Context(), req)
		if err != nil {
			return err
		}
		return a.writeAnswer(w, r, got)
	}
	got, age, hit, err := a.cached(r.Context(), nil, read) // everybody may read it
	if err != nil {
		return err
	}
	setCacheHeaders(w.Header(), hit, age)
	return a.writeEncoded(w, r, http.StatusOK, got.body)
}

func (a *API) catalogNodes(w http.ResponseWriter, r *request) error {
	wan := a.translates(r.dc())
	return answerRead(a, w, r, discovery, wire.MethodCatalogListNodes, a.ofDatacenter(r), func(b []byte, reply *wire.IndexedNodes) []byte {
		return answers.AppendList(b, wanAll(wan, reply.Nodes, wanNode), answers.AppendNode)
	})
}

func (a *API) catalogServices(w http.ResponseWriter, r *request) error {
	return answerRead(a, w, r, cacheable, wire.MethodCatalogListServices, a.ofDatacenter(r), func(b []byte, reply *wire.IndexedServices) []byte {
		return answers.AppendMap(b, reply.Services, `{}`, answers.AppendStrings)
	})
}

func (a *API) catalogService(w http.ResponseWriter, r *request) error {
	wan := a.translates(r.dc())
	return answerRead(a, w, r, cacheable, wire.MethodCatalogServiceNodes, a.ofService(r), func(b []byte, reply *wire.IndexedServiceNodes) []byte {
		return answers.AppendList(b, wanAll(wan, reply.ServiceNodes, wanServiceNode), answers.AppendServiceNode)
	})
}

func (a *API) catalogNode(w http.ResponseWriter, r *request) error {
	wan := a.translates(r.dc())
	return answerRead(a, w, r, discovery, wire.MethodCatalogNodeServices, r.ofNode(), func(b []byte, reply *wire.IndexedNodeServices) []byte {
		return answers.AppendNodeServices(b, wanNodeServices(wan, reply.NodeServices))
	})
}

func (a *API) catalogNodeServices(w http.ResponseWriter, r *request) error {
	req := r.ofNode()
	req.MergeCentralConfig = r.q.flag("merge-central-config")
	wan := a.translates(req.Datacenter)
	return answerRead(a, w, r, discovery, wire.MethodCatalogNodeServiceList, req, func(b []byte, reply *wire.IndexedNodeServiceList) []byte {
		list := reply.NodeServices
		if wan {
			list.Node, list.Services = wanNode(list.Node), wanAll(true, list.Services, wanService)
		}
		return answers.AppendNodeServiceList(b, &list)
	})
}

package data

import (
	"maps"
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// With translate_wan_addrs, nodes and services of another datacenter are shown with their
// WAN addresses. Replies may be shared, so objects are copied before they are changed.

// translates returns whether answers about dc show WAN addresses.
func (a *API) translates(dc string) bool { return a.TranslateWAN && !a.Servers.IsLocal(dc) }

// answerWithAddresses is like Servers.Answer, for a reply with the addresses of nodes and services.
func (a *API) answerWithAddresses(w http.ResponseWriter, r *handler.Request, kind handler.ReadKind, method string, req wire.ReadRequest) error {
	return a.Servers.AnswerRead(w, r, kind, a.Servers.NewRead(method, req, a.translator(req.RequestDatacenter())))
}

// translator returns the function that edits a reply about dc, or nil if the reply stays as it is.
func (a *API) translator(dc string) func(apijson.Reply) {
	if !a.translates(dc) {
		return nil
	}
	return useWANAddresses
}

func useWANAddresses(reply apijson.Reply) {
	switch r := reply.(type) {
	case *wire.IndexedNodes:
		r.Nodes = handler.Convert(r.Nodes, wanNode)
	case *wire.IndexedServiceNodes:
		r.ServiceNodes = handler.Convert(r.ServiceNodes, wanServiceNode)
	case *wire.IndexedNodeServices:
		r.NodeServices = wanNodeServices(r.NodeServices)
	case *wire.IndexedNodeServiceList:
		r.NodeServices.Node, r.NodeServices.Services = wanNode(r.NodeServices.Node), handler.Convert(r.NodeServices.Services, wanService)
	case *wire.IndexedCheckServiceNodes:
		r.Nodes = handler.Convert(r.Nodes, wanInstance)
	case *wire.PreparedQueryExecuteResponse:
		r.Nodes = handler.Convert(r.Nodes, wanInstance)
	}
}

var overWAN = wire.Reach{WAN: true}

func wanNode(n *wire.Node) *wire.Node {
	if n == nil || len(n.TaggedAddresses) == 0 {
		return n
	}
	c := *n
	c.Address = overWAN.NodeAddress(n.Address, n.TaggedAddresses)
	return &c
}

func wanService(s *wire.NodeService) *wire.NodeService {
	if s == nil || len(s.TaggedAddresses) == 0 {
		return s
	}
	c := *s
	c.Address = overWAN.ServiceAddress(s.Address, s.TaggedAddresses)
	c.Port = overWAN.ServicePort(s.Port, s.TaggedAddresses)
	return &c
}

func wanServiceNode(s *wire.ServiceNode) *wire.ServiceNode {
	c := *s
	c.Address = overWAN.NodeAddress(s.Address, s.TaggedAddresses)
	c.ServiceAddress = overWAN.ServiceAddress(s.ServiceAddress, s.ServiceTaggedAddresses)
	c.ServicePort = overWAN.ServicePort(s.ServicePort, s.ServiceTaggedAddresses)
	return &c
}

func wanInstance(i wire.CheckServiceNode) wire.CheckServiceNode {
	i.Node, i.Service = wanNode(i.Node), wanService(i.Service)
	return i
}

func wanNodeServices(n *wire.NodeServices) *wire.NodeServices {
	if n == nil {
		return n
	}
	c := &wire.NodeServices{Node: wanNode(n.Node), Services: maps.Clone(n.Services)}
	for id, s := range c.Services {
		c.Services[id] = wanService(s)
	}
	return c
}

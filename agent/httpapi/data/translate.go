package data

import (
	"maps"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// With translate_wan_addrs, nodes and services of another datacenter are shown with their
// WAN addresses. Replies may be shared, so objects are copied before they are changed.

// translates returns whether answers about dc show WAN addresses.
func (a *API) translates(dc string) bool { return a.TranslateWAN && !a.Servers.IsLocal(dc) }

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

// wanAll returns list with each element translated if useWAN is true, and otherwise list itself.
func wanAll[T any](useWAN bool, list []T, translate func(T) T) []T {
	if !useWAN {
		return list
	}
	return handler.Convert(list, translate)
}

func wanInstance(i wire.CheckServiceNode) wire.CheckServiceNode {
	i.Node, i.Service = wanNode(i.Node), wanService(i.Service)
	return i
}

func wanNodeServices(useWAN bool, n *wire.NodeServices) *wire.NodeServices {
	if !useWAN || n == nil {
		return n
	}
	c := &wire.NodeServices{Node: wanNode(n.Node), Services: maps.Clone(n.Services)}
	for id, s := range c.Services {
		c.Services[id] = wanService(s)
	}
	return c
}

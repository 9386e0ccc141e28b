package httpapi

import (
	"cmp"
	"maps"

	"lictor/rpc/wire"
)

// With translate_wan_addrs, nodes and services of another datacenter are shown with their
// WAN addresses. Replies may be shared, so objects are copied before they are changed.

// translates returns whether answers about dc show WAN addresses.
func (a *API) translates(dc string) bool { return a.cfg.Data.TranslateWAN && !a.isLocal(dc) }

const wanTag = "wan"

func wanNode(n *wire.Node) *wire.Node {
	if n == nil || n.TaggedAddresses[wanTag] == "" {
		return n
	}
	c := *n
	c.Address = n.TaggedAddresses[wanTag]
	return &c
}

func wanService(s *wire.NodeService) *wire.NodeService {
	if s == nil || s.TaggedAddresses[wanTag].Address == "" {
		return s
	}
	c := *s
	c.Address, c.Port = wanAddress(s.TaggedAddresses[wanTag], s.Port)
	return &c
}

// wanAddress returns a tagged address. If it has no port, the service's own port applies.
func wanAddress(a wire.ServiceAddress, port int) (string, int) {
	return a.Address, cmp.Or(a.Port, port)
}

func wanServiceNode(s *wire.ServiceNode) *wire.ServiceNode {
	c := *s
	c.Address = cmp.Or(s.TaggedAddresses[wanTag], s.Address)
	if addr := s.ServiceTaggedAddresses[wanTag]; addr.Address != "" {
		c.ServiceAddress, c.ServicePort = wanAddress(addr, s.ServicePort)
	}
	return &c
}

// wanAll calls translate for each element of list if on is true.
func wanAll[T any](on bool, list []T, translate func(T) T) []T {
	if !on {
		return list
	}
	return convert(list, translate)
}

func wanInstance(i wire.CheckServiceNode) wire.CheckServiceNode {
	i.Node, i.Service = wanNode(i.Node), wanService(i.Service)
	return i
}

func wanNodeServices(on bool, n *wire.NodeServices) *wire.NodeServices {
	if !on || n == nil {
		return n
	}
	c := &wire.NodeServices{Node: wanNode(n.Node), Services: maps.Clone(n.Services)}
	for id, s := range c.Services {
		c.Services[id] = wanService(s)
	}
	return c
}

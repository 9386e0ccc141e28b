package data

import (
	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file says which callers may read something of what they ask for. See call.ShowsIf.

// seesSome is for lists of objects that need a right for each of these resources.
func seesSome[Req any](all ...acl.Resource) func(*call.Asker, *Req) bool {
	return func(a *call.Asker, _ *Req) bool { return a.SeesSome(all...) }
}

func seesNode(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Node, req.Node, acl.Read)
}

func seesSessionsOf(a *call.Asker, req *wire.NodeSpecificRequest) bool {
	return a.May(acl.Session, req.Node, acl.Read)
}

func seesInstancesOf(a *call.Asker, req *wire.ServiceSpecificRequest) bool {
	if req.ServiceName == "" { // a list by address
		return a.SeesSome(acl.Service, acl.Node)
	}
	return a.Observe != nil || a.May(acl.Service, req.ServiceName, acl.Read) && a.SeesSome(acl.Node)
}

func seesEntries(a *call.Asker, req *wire.KeyRequest) bool {
	return a.MaySome(acl.Key, req.Key, acl.Read)
}

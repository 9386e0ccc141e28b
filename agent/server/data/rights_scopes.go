package data

import (
	"lictor/agent/acl"
	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file says on which permissions the answer of each read depends: see call.Right.Within. A scope must cover every check that its
// method makes, or a blocking query would outlast that permission. TestNoEditIsMissed checks that.

var (
	allNodes    = acl.ReadAll(acl.Node, "")
	allServices = acl.ReadAll(acl.Service, "")
	allSessions = acl.ReadAll(acl.Session, "")
)

// scopeOf returns the scope of a method that reads the same objects for every request.
func scopeOf[Req any](objects ...acl.Objects) func(*call.Asker, *Req) acl.Scope {
	return func(*call.Asker, *Req) acl.Scope { return objects }
}

var (
	nodesScope    = scopeOf[wire.DCSpecificRequest](allNodes)
	catalogScope  = scopeOf[wire.DCSpecificRequest](allNodes, allServices)
	sessionsScope = scopeOf[wire.SessionSpecificRequest](allSessions)
	failingScope  = scopeOf[wire.DCSpecificRequest](allNodes, allServices, acl.ReadOne(acl.Operator, ""))
)

func keyScope(_ *call.Asker, req *wire.KeyRequest) acl.Scope {
	return acl.Scope{acl.ReadOne(acl.Key, req.Key)}
}

func entriesScope(a *call.Asker, req *wire.KeyRequest) acl.Scope { return prefixScope(a, req.Key) }

func keysScope(a *call.Asker, req *wire.KeyListRequest) acl.Scope { return prefixScope(a, req.Prefix) }

func prefixScope(a *call.Asker, prefix string) acl.Scope {
	if a.ListKeys {
		return acl.Scope{acl.ReadAll(acl.Key, prefix), {Resource: acl.Key, Name: prefix, Level: acl.List}}
	}
	return acl.Scope{acl.ReadAll(acl.Key, prefix)}
}

// serviceScope is the scope of the instances of a service. Reads and streams share it, because a client compares their stamps.
func serviceScope(service string) acl.Scope {
	return acl.Scope{allNodes, acl.ReadOne(acl.Service, service)}
}

func instancesScope(_ *call.Asker, req *wire.ServiceSpecificRequest) acl.Scope {
	if req.ServiceAddress != "" {
		return append(serviceScope(req.ServiceName), allServices)
	}
	return serviceScope(req.ServiceName)
}

func nodeScope(_ *call.Asker, req *wire.NodeSpecificRequest) acl.Scope {
	return acl.Scope{acl.ReadOne(acl.Node, req.Node)}
}

func nodeChecksScope(_ *call.Asker, req *wire.NodeSpecificRequest) acl.Scope {
	return acl.Scope{acl.ReadOne(acl.Node, req.Node), allServices}
}

// nodeServicesScope has all nodes, because the request may have the ID of a node, and the reply may name other nodes.
func nodeServicesScope(_ *call.Asker, req *wire.NodeSpecificRequest) acl.Scope {
	if req.NodeOnly {
		return acl.Scope{allNodes}
	}
	return acl.Scope{allNodes, allServices}
}

func nodeSessionsScope(a *call.Asker, req *wire.NodeSpecificRequest) acl.Scope {
	scope := acl.Scope{acl.ReadOne(acl.Session, req.Node)}
	if req.WithLocks {
		scope = append(scope, acl.ReadAll(acl.Key, ""))
	}
	if req.WithLocks && a.ListKeys {
		scope = append(scope, acl.Objects{Resource: acl.Key, Level: acl.List, IsPrefix: true})
	}
	return scope
}

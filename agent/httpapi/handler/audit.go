package handler

import (
	"cmp"
	"slices"

	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// auditCall adds to the audit entry those objects of an RPC call that the request's path does not name. Entry.Object takes the kind of
// object, its name and an optional verb, and ignores an empty name.
//
// The ID of a deleted token or of a revoked join token is added only if the call has succeeded. After a failure, the ID may be the
// token's secret.
func auditCall(r *Request, args, reply any, succeeded bool) {
	e := r.Audit
	addDatacenter := func(name string) { // the body may name another datacenter than the URL
		if name != r.DC() {
			e.Object("datacenter", name, "")
		}
	}
	var createdID string // the ID of a session, a query or a network area
	if id, ok := reply.(*string); ok && succeeded {
		createdID = *id
	}
	switch req := args.(type) {
	case *wire.RegisterRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
		e.Object("node", req.ID, "") // a node that has this ID and another name is renamed
		if req.Service != nil {
			e.Object("service", req.Service.IDOrName(), "")
		}
		for _, c := range append(slices.Clip(req.Checks), req.Check) {
			if c != nil {
				e.Object("check", c.IDOrName(), "")
			}
		}
	case *wire.DeregisterRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
		e.Object("service", req.ServiceID, "")
		e.Object("check", req.CheckID, "")
	case *wire.CoordinateUpdateRequest:
		addDatacenter(req.Datacenter)
		e.Object("node", req.Node, "")
	case *wire.KVSRequest:
		e.Object("session", req.DirEnt.Session, string(req.Op))
	case *wire.PreparedQueryRequest:
		e.Object("query", req.Query.Name, "")
		id := cmp.Or(req.Query.ID, createdID)
		if req.Op != wire.QueryDelete { // the ID of a query works like a secret until the query is deleted
			id = redact.Text(id)
		}
		e.Object("query", id, "")
	case *wire.AreaRequest:
		e.Object("area", req.Area.PeerDatacenter, "")
		e.Object("area", createdID, "")
	case *wire.AreaSpecificRequest:
		for _, addr := range req.Addresses {
			e.Object("address", addr, "")
		}
	case *wire.RaftRemovePeerRequest:
		// The call also succeeds for an unknown address, so the text may be anything, even a secret.
		e.Object("server", cmp.Or(req.ID, LoggedWord(req.Address)), "")
	case *wire.TransferLeaderRequest:
		e.Object("server", req.ID, "")
	case *wire.SecureSetRequest:
		if req.Target != wire.SecureUnknown {
			e.Object("encryption", req.Target.String(), "")
		}
	case *wire.ACLSetRequest[wire.ACLToken]:
		// The next switch adds the ID in the reply. Add the ID in the request only if it is another one. That happens for a clone,
		// whose request names the original token, and for a failed call, whose reply is empty.
		if stored, ok := reply.(*wire.ACLToken); ok && stored.AccessorID != req.Object.AccessorID {
			e.Object("token", req.Object.AccessorID, "")
		}
	case *wire.ACLSetRequest[wire.ACLPolicy]:
		e.Object("policy", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLRole]:
		e.Object("role", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLAuthMethod]:
		e.Object("auth-method", req.Object.Name, "")
	case *wire.ACLSetRequest[wire.ACLBindingRule]:
		e.Object("auth-method", req.Object.AuthMethod, "")
	case *wire.RevokeJoinTokenRequest:
		if succeeded {
			e.Object("join-token", req.ID, "")
		}
	case *wire.SessionRequest:
		e.Object("session", createdID, "")
	case *wire.ACLDeleteRequest[wire.ACLToken]:
		idIsCallersSecret := req.ID == req.Token
		if succeeded && !idIsCallersSecret {
			e.Object("token", req.ID, "")
		}
	}
	// Add the ID that the servers have given to the stored object.
	switch stored := reply.(type) {
	case *wire.CreateJoinTokenReply:
		e.Object("join-token", stored.ID, "")
	case *wire.ACLToken:
		e.Object("token", stored.AccessorID, "")
	case *wire.ACLPolicy:
		e.Object("policy", stored.ID, "") // a later deletion names only this ID
	case *wire.ACLRole:
		e.Object("role", stored.ID, "")
	case *wire.ACLBindingRule:
		e.Object("binding-rule", stored.ID, "")
	}
}

package call

import (
	"lictor/agent/acl"
	"lictor/agent/server/state"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file gives a member of the roster the rights for its own node: see wire.AsMember.

// dropUnprovedKey removes from a request a member's key that the peer has not proved. A server of this datacenter has checked the key in a
// request that it forwards. An address does not make a server here, because every program on a server's machine has that address.
func dropUnprovedKey(peer rpcserver.Peer, req any) {
	r, ok := req.(wire.WithMember)
	if !ok || *r.Member() == peer.Identity.KeyID {
		return
	}
	hasServerCertificate := peer.Identity.Role == tlsutil.RoleServer && peer.Classes()&wire.AllowServer != 0
	if !peer.Local && !hasServerCertificate {
		*r.Member() = ""
	}
}

// withOwnNode returns c with the rights of a member, if req is from a member and about its own node.
func (ms *Methods) withOwnNode(c *acl.Caller, s *state.Store, ws state.WatchSet, req any) *acl.Caller {
	r, ok := req.(wire.WithMember)
	if !ok || *r.Member() == "" {
		return c
	}
	member := *c
	if owns, advice := ms.cfg.OwnsNode(s, ws, *r.Member(), r.RequestNode()); owns {
		member.OwnNode = r.RequestNode()
	} else {
		member.Advice = advice
	}
	return &member
}

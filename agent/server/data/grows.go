package data

import (
	"slices"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Grows reports whether a write may make the state larger. Such writes are refused first when the disks are nearly full.
// Deletes do not count as growth. Neither do updates of existing checks: if those were refused, clients would go on using
// services that have failed.
func Grows(s *state.Store, msg any) bool {
	switch r := msg.(type) {
	case *wire.KVSRequest:
		return kvGrows(s, r.Op, &r.DirEnt)
	case *wire.SessionRequest:
		return r.Op != wire.SessionDestroy
	case *wire.PreparedQueryRequest:
		return r.Op != wire.QueryDelete
	case *wire.AreaRequest:
		return r.Op != wire.AreaDelete
	case *wire.DeregisterRequest, *wire.Revocation, *state.ACLTokenDeleteRequest,
		*state.ACLPolicyDeleteRequest, *state.ACLRoleDeleteRequest,
		*state.ACLAuthMethodDeleteRequest, *state.ACLBindingRuleDeleteRequest:
		return false
	case *fsm.JoinTokenRequest:
		return r.Revoke == nil
	case *wire.TxnRequest:
		return slices.ContainsFunc(r.Ops, func(op *wire.TxnOp) bool { return opGrows(s, op) })
	case *wire.RegisterRequest:
		if r.Service != nil || !r.SkipNodeUpdate {
			return true
		}
		return slices.ContainsFunc(r.Checks, func(c *wire.HealthCheck) bool { return len(s.ChecksWithID(r.Node, c.CheckID)) == 0 })
	}
	return true
}

func kvGrows(s *state.Store, op wire.KVOp, e *wire.DirEntry) bool {
	switch op {
	case wire.KVDelete, wire.KVDeleteCAS, wire.KVDeleteTree:
		return false
	case wire.KVUnlock: // an unlock also writes a value
		_, stored := s.KVSGet(nil, e.Key)
		return stored != nil && len(e.Value) > len(stored.Value)
	}
	return true
}

func opGrows(s *state.Store, op *wire.TxnOp) bool {
	switch {
	case state.OnlyReads(op):
		return false
	case op.KV != nil:
		return kvGrows(s, op.KV.Verb, &op.KV.DirEnt)
	case op.Node == nil && op.Service == nil && op.Check == nil:
		return false // a session can only be deleted
	}
	return verbOf(op) != wire.VerbDelete && verbOf(op) != wire.VerbDeleteCAS
}

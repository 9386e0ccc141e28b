package fsm

import (
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// ACLTokenUsesRequest says that tokens with these accessor IDs are in use at a time, or, with
// End, that uses are not known from now on.
type ACLTokenUsesRequest struct {
	Time     time.Time
	TokenIDs []string
	End      bool
}

func noteTokenUses(w *state.Write, _ uint64, m *ACLTokenUsesRequest) any {
	if m.End {
		w.ACLTokenUsesEnd()
	} else {
		w.ACLTokenUses(m.Time, m.TokenIDs)
	}
	return nil
}

// legacyTokenRequest is the body of the entries that Consul writes for /v1/acl/create, update and destroy. ID is the secret.
type legacyTokenRequest struct {
	Op  string
	ACL struct{ ID, Name, Type, Rules string }
}

func changeLegacyToken(w *state.Write, idx uint64, m *legacyTokenRequest) any {
	switch m.Op {
	case "set":
		return w.ACLLegacySet(idx, wire.ACLToken{SecretID: m.ACL.ID, Description: m.ACL.Name, Type: m.ACL.Type, Rules: m.ACL.Rules})
	case "delete":
		w.ACLLegacyDelete(idx, m.ACL.ID)
		return nil
	}
	return fmt.Errorf("the operation %.32q on legacy tokens is not supported", m.Op)
}

// addHashes completes the objects in a body. Consul's servers find the hash of an object in the log, and store it as it is.
func addHashes(body any) {
	switch m := body.(type) {
	case *state.ACLBootstrapRequest:
		if len(m.Token.Hash) == 0 {
			m.Token.Hash = acl.HashToken(&m.Token)
		}
	case *state.ACLTokenSetRequest:
		m.Tokens = hashed(m.Tokens, func(t *wire.ACLToken) *[]byte { return &t.Hash }, acl.HashToken)
	case *state.ACLPolicySetRequest:
		m.Policies = hashed(m.Policies, func(p *wire.ACLPolicy) *[]byte { return &p.Hash }, acl.HashPolicy)
	case *state.ACLRoleSetRequest:
		m.Roles = hashed(m.Roles, func(r *wire.ACLRole) *[]byte { return &r.Hash }, acl.HashRole)
	}
}

// hashed returns the objects, each with its hash. An object without a hash is copied, and the copy gets one.
func hashed[T any](objects []*T, field func(*T) *[]byte, hash func(*T) []byte) []*T {
	out := make([]*T, len(objects))
	for i, o := range objects {
		if out[i] = o; o != nil && len(*field(o)) == 0 {
			complete := *o
			*field(&complete) = hash(&complete)
			out[i] = &complete
		}
	}
	return out
}

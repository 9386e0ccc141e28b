package fsm

import (
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has the parts of ACL entries that need more than a row in entryTypes: the record of when tokens were last used, the
// legacy tokens of old releases of Consul, and the hashes that Consul servers expect in ACL objects.

// ACLTokenUsesRequest records that the tokens with these accessor IDs were in use at Time. If End is true, it instead records that
// token use is not tracked from now on.
type ACLTokenUsesRequest struct {
	Time     time.Time
	TokenIDs []string
	End      bool
}

func recordTokenUses(w *state.Write, _ uint64, m *ACLTokenUsesRequest) any {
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

// changeLegacyToken applies an entry of Consul's legacy ACL API. Lictor writes no such entries, but finds them in a log that it
// takes over.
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

// addHashes sets the missing hashes of the ACL objects in a request body. Consul servers expect the hash of an object
// in the log entry, and store it as it is.
func addHashes(body any) {
	switch m := body.(type) {
	case *state.ACLBootstrapRequest:
		if len(m.Token.Hash) == 0 {
			m.Token.Hash = acl.HashToken(&m.Token)
		}
	case *state.ACLTokenSetRequest:
		m.Tokens = withHashes(m.Tokens, func(t *wire.ACLToken) *[]byte { return &t.Hash }, acl.HashToken)
	case *state.ACLPolicySetRequest:
		m.Policies = withHashes(m.Policies, func(p *wire.ACLPolicy) *[]byte { return &p.Hash }, acl.HashPolicy)
	case *state.ACLRoleSetRequest:
		m.Roles = withHashes(m.Roles, func(r *wire.ACLRole) *[]byte { return &r.Hash }, acl.HashRole)
	}
}

// withHashes returns the objects, each with its hash. An object without a hash is copied, and the copy gets one. hashField returns
// a pointer to the field Hash of an object, and computeHash computes the value for it.
func withHashes[T any](objects []*T, hashField func(*T) *[]byte, computeHash func(*T) []byte) []*T {
	out := make([]*T, len(objects))
	for i, o := range objects {
		out[i] = o
		if o != nil && len(*hashField(o)) == 0 {
			complete := *o
			*hashField(&complete) = computeHash(&complete)
			out[i] = &complete
		}
	}
	return out
}

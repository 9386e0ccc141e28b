package fsm

import (
	"cmp"
	"fmt"
	"strings"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// Lictor obeys the rules of legacy tokens (see wire.ACLToken.Legacy), as Consul does up to release 1.10. Later releases may still
// store these rules, but ignore them. With the data of such a release, forgotten tokens would get their permissions back. So they
// stop a takeover, and a restore drops their rules.

// LegacyTokenError returns an error that names the tokens of f.RevivedTokens and says what to do, or nil if there are none.
func (f Findings) LegacyTokenError() error {
	if len(f.RevivedTokens) == 0 {
		return nil
	}
	return fmt.Errorf("Consul 1.11 and later ignore the rules of legacy tokens, and Lictor would obey them again. "+
		"These are the accessor IDs of such tokens: %s. While Consul runs, remove the rules of each with: "+
		"lictor acl token update -accessor-id=ID. The token keeps its secret and its policies",
		strings.Join(f.RevivedTokens, ", "))
}

// legacyTokenName returns the accessor ID of a legacy token, which Consul assigns shortly after it has created the token.
func legacyTokenName(t *wire.ACLToken) string { return cmp.Or(t.AccessorID, "(not assigned yet)") }

// dropLegacyRules takes their own permissions from the legacy tokens among objects.
func dropLegacyRules(objects []any) {
	for _, obj := range objects {
		if t, ok := obj.(*wire.ACLToken); ok && t.Legacy() {
			t.Type, t.Rules = "client", "" // a token without an accessor ID needs a type
			t.Hash = acl.HashToken(t)
		}
	}
}

package tokens_test

import (
	"context"
	"slices"
	"testing"

	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// presentedTokens records the token with which each call is made.
type presentedTokens []string

func (p *presentedTokens) Call(_ context.Context, _ string, args, reply any) error {
	*p = append(*p, args.(wire.WithToken).RequestToken())
	reply.(*wire.ACLTokenReadReply).Token = &wire.ACLToken{}
	return nil
}

func TestTokensOfQuietServicesAreUsed(t *testing.T) {
	var got presentedTokens
	c := &tokens.Checker{RPC: &got, Datacenter: "dc1", PrimaryDatacenter: "dc1"}
	c.Present(t.Context(), []wire.ACLNeed{{}, {Token: "web", ServiceID: "web"}, {Token: "web", CheckID: "web"}, {Token: "disk", CheckID: "disk"}})
	if !slices.Equal(got, []string{"web", "disk"}) {
		t.Errorf("the servers saw %q, want each token once", got)
	}
}

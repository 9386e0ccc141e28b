package guard_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl/guard"
	"lictor/agent/config"
	"lictor/rpc/wire"
)

// The servers would refuse the lookup of a very long secret, and that refusal must not trigger the down policy.
func TestLongSecretsAreNotLookedUp(t *testing.T) {
	for length, wantLookup := range map[int]bool{4 << 10: true, 4<<10 + 1: false} {
		lookedUp := false
		g := guard.New(guard.Config{
			Datacenter: "dc1", PrimaryDatacenter: "dc1", ACL: config.ACL{Enabled: true, DownPolicy: "allow"},
			Call:           func(context.Context, string, any, any) error { lookedUp = true; return nil },
			OnUnknownToken: func() {}, Log: hclog.NewNullLogger(),
		})
		_, err := g.Authorize(t.Context(), strings.Repeat("x", length))
		if !errors.Is(err, wire.ErrACLNotFound) || lookedUp != wantLookup {
			t.Errorf("a secret of %d bytes: %v, and looked up is %t", length, err, lookedUp)
		}
	}
}

package encryption_test

import (
	"testing"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// Of a tag that may lag, only the posture "strict" is shown.
func TestCertainOmitsWhatMayLag(t *testing.T) {
	lags := func(r *wire.EncryptionRow) { r.TagMayLag = true }
	for _, c := range []struct {
		row              wire.EncryptionRow
		gossip, rpc, key string
	}{
		{row("c1", "ready", "ready"), "ready", "ready", keyA},
		{row("c2", "ready", "strict", fromTag, lags), "", "strict", ""},
		{row("c3", "strict", "ready", fromTag, lags), "strict", "", ""},
	} {
		if got := encryption.WithoutStaleFields(c.row); got.Gossip != c.gossip || got.RPC != c.rpc || got.Key != c.key {
			t.Errorf("%s: gossip %q, RPC %q, key %q", got.Node, got.Gossip, got.RPC, got.Key)
		}
	}
}

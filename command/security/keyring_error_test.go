package security

import (
	"testing"

	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// The errors are built as agents build them, so this test fails if gossip.ErrNotEncrypted loses the text that commands look for.
func TestNoMemberHasKey(t *testing.T) {
	plaintext := map[string]string{"a": gossip.ErrNotEncrypted.Error()}
	const all, some = "3/3 nodes reported failure", "1/3 nodes reported failure"
	for name, c := range map[string]struct {
		pools []*wire.KeyringResponse
		want  bool
	}{
		"no failure":             {[]*wire.KeyringResponse{{}}, false},
		"all members":            {[]*wire.KeyringResponse{{Error: all, Messages: plaintext}}, true},
		"some members":           {[]*wire.KeyringResponse{{Error: some, Messages: plaintext}}, false},
		"another failure":        {[]*wire.KeyringResponse{{Error: all, Messages: map[string]string{"a": "disk full"}}}, false},
		"another pool has a key": {[]*wire.KeyringResponse{{Error: all, Messages: plaintext}, {Keys: map[string]int{"k": 1}}}, false},
	} {
		if got := noMemberHasKey(c.pools, trust.KeyringErrors(c.pools, cli.Escape)); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}

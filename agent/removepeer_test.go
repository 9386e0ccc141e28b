package agent

import (
	"strings"
	"testing"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A caller who is no server may ask to remove a server that still answers, if he has a token for that. The default policy does not
// give this right to a caller without a token.
func TestTokenRemovesAServerThatAnswers(t *testing.T) {
	t.Parallel()
	const secret = "0b9d7a52-3c41-4e6f-8a10-5d2c7e9f1b34"
	s := startNode(t, true, keys{
		"acl":         keys{"enabled": true, "default_policy": "allow", "tokens": keys{"initial_management": secret}},
		"performance": keys{"raft_multiplier": 1},
	})
	expect.Eventually(t, "the token exists", func() bool {
		_, err := s.Authorize(t.Context(), secret)
		return err == nil
	})
	pool := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer pool.Close()
	for token, refused := range map[string]bool{"": true, secret: false} {
		req := &wire.RaftRemovePeerRequest{ID: s.nodeID, WriteRequest: wire.WriteRequest{Token: token}}
		err := pool.Call(t.Context(), rpcclient.Target{Addr: s.ip + ":8300", Datacenter: "dc1"}, wire.MethodOperatorRaftRemovePeerByID, req, nil)
		if err == nil || strings.Contains(err.Error(), "still answers") != refused { // the only voter stays in any case
			t.Errorf("with the token %q: %v", token, err)
		}
	}
}

package agent

import (
	"os"
	"slices"
	"strings"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// An operator evicts a machine, and gets it back. Its agent joins again with a new token, on the same data
// directory. Until it needs the token, it ignores it.
func TestJoinAgain(t *testing.T) {
	t.Parallel()
	s, _, n := newJoined(t, false)
	n.dataDir.Close()
	again := func(token, want string) {
		t.Helper()
		if said, _, err := n.enroll(token); err != nil || !strings.Contains(said, want) {
			t.Errorf("%q, %v, want %q", said, err, want)
		}
	}
	unused := s.joinToken(false)
	again(unused, "is ignoring the join token")
	if said, _, err := n.enroll(""); said != "" || err != nil {
		t.Errorf("with a token file that was deleted: %q, %v", said, err)
	}
	parsed, err := authority.ParseJoinToken(unused)
	if err != nil {
		t.Fatal(err)
	}
	_, tokens := s.server().State().JoinTokens(nil)
	if !slices.ContainsFunc(tokens, func(token *wire.JoinToken) bool { return token.ID == parsed.ID && len(token.UsedBy) == 0 }) {
		t.Errorf("a member has used up a token: %+v", tokens)
	}

	// The agent has gossiped before, and the cluster has another key now.
	if err := os.MkdirAll(n.path("data/serf"), 0o700); err != nil {
		t.Fatal(err)
	}
	n.write("data/serf/local.keyring", []byte(`["`+otherKey+`"]`))
	if err := os.Chmod(n.path("data/serf/local.keyring"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.write("data/serf/local.snapshot", []byte("alive: gone 127.0.0.9:8301\n"))
	if err := s.RPC(t.Context(), "Authority.Revoke", &wire.RevokeRequest{Node: "c"}, &wire.RevokeReply{}); err != nil {
		t.Fatal(err)
	}
	again(unused, "is ignoring the join token") // it has seen this one
	again(s.joinToken(false), "is rejoining with the new join token: ")
	n.build(n.loadMember)
	n.start()
	n.findServer()
	if now, _ := n.lan.Fingerprints(); now == gossip.Fingerprint(n.key(otherKey)) {
		t.Error("it still has the old gossip key")
	}
	var leader string
	if err := n.RPC(t.Context(), "Status.Leader", &wire.DCSpecificRequest{}, &leader); err != nil {
		t.Error(err)
	}
}

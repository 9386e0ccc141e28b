package advice

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

// Only the server has a gossip key so far, and the operator makes the kit on the client.
func TestAdviceForKitWithoutKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	s.adds(`encrypt = "` + harness.GossipKey + `"`)
	s.adds("encrypt_verify_incoming = false")
	s.adds("encrypt_verify_outgoing = false")
	s.runs("reload")
	s.runs("tls ca create")
	client.runs("tls ca create")
	client.says("encryption status", "ready")
	client.says("encryption kit kit", "run this command on a server that has the key")
	s.runs("encryption kit kit")
	if !strings.Contains(string(s.read("kit/dc1/c1/1-ready.json")), harness.GossipKey) {
		t.Error("the kit does not contain the server's key")
	}
}

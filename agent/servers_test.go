package agent

import (
	"errors"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/test/harness/expect"
)

// server returns the server of n, which must be a server agent.
func (n *node) server() *server.Server { return n.servers.(localServer).Server }

// lead waits until n, the only server, is the leader.
func (n *node) lead() {
	n.t.Helper()
	expect.Eventually(n.t, "the server leads", func() bool { return n.server().Raft.ReadyForConsistentReads() })
}

// The leader of a Consul cluster adds this server and sends it log entries that it does
// not know. The agent stops in order and says why.
func TestServerStopsAtAnEntryOfAnotherProgram(t *testing.T) {
	n := startNode(t, true)
	n.lead()
	n.server().Raft.Raft().Apply([]byte("\x0a\x80\x00"), 0)
	select {
	case <-n.Done():
	case <-time.After(30 * time.Second):
		t.Fatal("it goes on")
	}
	if err := n.ExitError(); !errors.Is(err, fsm.ErrUnknownEntry) {
		t.Errorf("it ends with %v", err)
	}
}

package server_test

import (
	"net"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/tlsutil"
)

// handoffCounter is a sink that counts rpc.raft_handoff.
type handoffCounter struct {
	metrics.BlackholeSink
	count atomic.Int64
}

func (c *handoffCounter) IncrCounterWithLabels(key []string, _ float32, _ []metrics.Label) {
	if key[len(key)-1] == "raft_handoff" {
		c.count.Add(1)
	}
}

// The metric rpc.raft_handoff counts only connections for Raft. The test is not parallel, because the sink is global.
func TestRaftHandoffsAreCounted(t *testing.T) {
	var handoffs handoffCounter
	if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true}, &handoffs); err != nil {
		t.Fatal(err)
	}
	defer metrics.Shutdown()
	authority := rpctest.NewCA(t)
	conf := rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))
	hangUp := func(c net.Conn, _ rpcserver.Peer) { c.Close() }
	_, target := rpctest.Serve(t, rpcserver.Config{TLS: conf, Raft: hangUp, Snapshot: hangUp})
	p := rpctest.Pool(t, conf)
	for _, protocol := range []byte{rpc.ByteRaft, rpc.ByteSnapshot, rpc.ByteRaft} {
		c, err := p.Dial(rpctest.WithTimeout(t), target, protocol)
		if err != nil {
			t.Fatal(err)
		}
		c.Write([]byte{0}) // the server may have closed the connection already
		rpctest.AwaitClose(t, c)
		c.Close()
	}
	if got := handoffs.count.Load(); got != 2 {
		t.Errorf("%d handoffs, want 2", got)
	}
}

package status

import (
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A server may need two queries for the encryption status, and a second more for another datacenter. A client waits for that.
func TestAClientWaitsForASlowEncryptionStatus(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		network := &servertest.Network{}
		server := servertest.StartNode(t, &servertest.Cluster{}, "s", servertest.Options{Network: network, Agents: func() []wire.EncryptionRow {
			time.Sleep(encryption.RowsTimeout + time.Second) // of the fake clock
			return []wire.EncryptionRow{{Node: "s"}}
		}})
		pool := rpc.NewPool(rpc.PoolConfig{Dialer: network})
		defer pool.Close()
		// This agent is not in dc1, so it cannot fall back to a query of its own.
		r := &Reader{Router: rpc.NewRouter("dc1", pool, rpc.RouterOptions{})}
		r.Router.SetServers("dc1", []rpc.Target{server.Target})
		var reply wire.EncryptionStatus
		err := r.askServers(t.Context(), &wire.EncryptionRequest{Datacenter: "dc1"}, &reply)
		if err != nil || len(reply.Rows) != 1 {
			t.Errorf("got %+v, %v", reply.Rows, err)
		}
	})
}

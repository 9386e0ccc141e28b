package status

import (
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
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
		pool := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: network})
		defer pool.Close()
		// This agent is not in dc1, so it cannot fall back to a query of its own.
		r := &Reader{Router: rpcroute.New("dc1", pool, rpcroute.Options{})}
		r.Router.SetServers("dc1", []rpcclient.Target{server.Target})
		var reply wire.EncryptionStatus
		err := r.askServers(t.Context(), &wire.EncryptionRequest{Datacenter: "dc1"}, &reply)
		if err != nil || len(reply.Rows) != 1 {
			t.Errorf("got %+v, %v", reply.Rows, err)
		}
	})
}

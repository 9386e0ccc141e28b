package server

import (
	"testing"

	"lictor/rpc/memory"
)

// The limit of open files bounds the connections, if there is one.
func TestConnectionsFollowTheFiles(t *testing.T) {
	t.Parallel()
	if got := rpcLimits(PortLimits{MaxConns: 300}).MaxConns; got != 300 {
		t.Errorf("%d connections with files for 300", got)
	}
	if got := rpcLimits(PortLimits{}).MaxConns; got != memory.Conns() {
		t.Errorf("%d connections with memory for %d", got, memory.Conns())
	}
}

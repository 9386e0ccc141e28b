package wire_test

import (
	"testing"

	"lictor/rpc/wire"
)

func TestLostServersAreAmongTheFailingNodesOnce(t *testing.T) {
	f := wire.Failing{Nodes: []*wire.FailingNode{{Node: "S2", Trouble: wire.Trouble{Status: wire.HealthWarning}}}}
	f.SetLost(wire.Losses{Servers: []wire.LostServer{{Node: "s2"}, {Node: "s3"}}, MayFail: 1})
	if len(f.Nodes) != 2 || !f.Nodes[0].OnlyLost() || f.Nodes[0].Checks[0].Output != "it is lost; 1 more server may fail" || f.Nodes[1].OnlyLost() {
		t.Errorf("%+v", f.Nodes)
	}
}

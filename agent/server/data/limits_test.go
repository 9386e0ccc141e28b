package data_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

func pairs(prefix string, n int) map[string]string {
	meta := map[string]string{}
	for i := range n {
		meta[fmt.Sprint(prefix, i)] = "v"
	}
	return meta
}

// What Consul or an earlier build has stored above a limit can be registered again, but cannot change.
func TestLimitsSpareWhatIsStored(t *testing.T) {
	e, r := servertest.Alone(t)
	name := strings.Repeat("n", 200)
	registration := func(node string, nodePairs, servicePairs int) *wire.RegisterRequest {
		service := &wire.NodeService{ID: "web", Service: "web", Meta: pairs("k", servicePairs)}
		return &wire.RegisterRequest{Node: node, Address: "10.0.0.1", NodeMeta: pairs("k", nodePairs), Service: service}
	}
	if _, err := r.Apply(servertest.Context(t), fsm.Register, registration(name, 100, 100)); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		what    string
		req     *wire.RegisterRequest
		refused bool
	}{
		{"the same again", registration(name, 100, 100), false},
		{"other metadata of the node", registration(name, 99, 100), true},
		{"other metadata of the service", registration(name, 100, 99), true},
		{"the same metadata on another node", registration("other", 100, 0), true},
		{"another long name", registration(name+"2", 0, 0), true},
		{"metadata within the limit", registration(name, 64, 64), false},
	} {
		req := row.req
		err := e.Call(servertest.Context(t), wire.MethodCatalogRegister, req, nil)
		if errors.Is(err, wire.ErrOverLimit) != row.refused || (err != nil) != row.refused {
			t.Errorf("%s: %v", row.what, err)
		}
		var reply wire.TxnResponse
		err = e.Call(servertest.Context(t), wire.MethodTxnApply, &wire.TxnRequest{Ops: []*wire.TxnOp{
			{Node: &wire.TxnNodeOp{Verb: wire.VerbSet, Node: wire.Node{Node: req.Node, Address: req.Address, Meta: req.NodeMeta}}},
			{Service: &wire.TxnServiceOp{Verb: wire.VerbSet, Node: req.Node, Service: *req.Service}},
		}}, &reply)
		if errors.Is(err, wire.ErrOverLimit) != row.refused || reply.Errors != nil {
			t.Errorf("%s, in a transaction: %v %v", row.what, err, reply.Errors)
		}
	}
}

// An agent adds pairs of its own to the 64 of node_meta. They make no room for any number of others.
func TestReservedNodeMeta(t *testing.T) {
	e, _ := servertest.Alone(t)
	full := pairs("k", 64)
	full["consul-version"], full["consul-network-segment"] = "1.22.0", ""
	servertest.AnswerTo[wire.Empty](t, e, wire.MethodCatalogRegister, &wire.RegisterRequest{Node: "n", Address: "x", NodeMeta: full})
	many := &wire.RegisterRequest{Node: "n", Address: "x", NodeMeta: pairs("consul-", 100)}
	if err := e.Call(servertest.Context(t), wire.MethodCatalogRegister, many, nil); !errors.Is(err, wire.ErrOverLimit) {
		t.Errorf("100 reserved pairs: %v", err)
	}
}

// A leader that runs Consul stores settings of any depth. Such an entry must not stop a server, nor make a list unreadable.
func TestDeepSettingsOfConsulAreRead(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a")
	config := map[string]any{}
	for range 9_990 {
		config = map[string]any{"a": config}
	}
	service := &wire.NodeService{ID: "web", Service: "web", MeshSettings: wire.MeshSettings{Proxy: &wire.ProxySettings{Config: config}}}
	ctx, n := servertest.Context(t), nodes[0]
	if _, err := n.Raft.Apply(ctx, fsm.Register, &wire.RegisterRequest{Node: "n", Address: "x", Service: service}); err != nil {
		t.Fatal(err)
	}
	var reply wire.IndexedCheckServiceNodes
	err := n.Pool.Call(ctx, n.Target, wire.MethodHealthServiceNodes, &wire.ServiceSpecificRequest{ServiceName: "web"}, &reply)
	if err != nil || len(reply.Nodes) != 1 {
		t.Errorf("%d instances: %v", len(reply.Nodes), err)
	}
}

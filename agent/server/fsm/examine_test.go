package fsm_test

import (
	"slices"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// A proxy in the log of Consul counts until its service or its node is deregistered, or until
// another kind of service takes its place.
func TestExamineTheProxiesOfALog(t *testing.T) {
	t.Parallel()
	type entry struct {
		t   fsm.MessageType
		msg any
	}
	register := func(node, id, kind string) entry {
		return entry{fsm.Register, &wire.RegisterRequest{Node: node, Address: "10.0.0.1", Service: &wire.NodeService{ID: id, Service: id, Kind: kind}}}
	}
	deregister := func(node, service, check string) entry {
		return entry{fsm.Deregister, &wire.DeregisterRequest{Node: node, ServiceID: service, CheckID: check}}
	}
	proxy := register("n1", "web-proxy", "connect-proxy")
	const found = "the connect proxy web-proxy on node n1"
	for name, row := range map[string]struct {
		log  []entry
		want []string
	}{
		"a service":                               {[]entry{register("n1", "web", "")}, nil},
		"a proxy":                                 {[]entry{proxy}, []string{found}},
		"a proxy and a gateway":                   {[]entry{proxy, register("n2", "edge", "ingress-gateway")}, []string{found, "the ingress gateway edge on node n2"}},
		"the proxy goes":                          {[]entry{proxy, deregister("N1", "web-proxy", "")}, nil},
		"its node goes":                           {[]entry{proxy, deregister("n1", "", "")}, nil},
		"it becomes a service":                    {[]entry{proxy, register("n1", "web-proxy", "")}, nil},
		"another service goes":                    {[]entry{proxy, deregister("n1", "web", "")}, []string{found}},
		"a check of the node goes":                {[]entry{proxy, deregister("n1", "", "disk")}, []string{found}},
		"another node goes":                       {[]entry{proxy, deregister("n", "", "")}, []string{found}},
		"another node has a service of that name": {[]entry{proxy, register("n2", "web-proxy", "")}, []string{found}},
	} {
		x := fsm.NewExaminer()
		for _, e := range row.log {
			b, err := fsm.EncodeFormat2(e.t, e.msg)
			if err != nil {
				t.Fatal(err)
			}
			x.Entry(b)
		}
		if got := x.Findings().Refused; !slices.Equal(got, row.want) {
			t.Errorf("%s: found %q, want %q", name, got, row.want)
		}
		if x.ByLictor {
			t.Errorf("%s: the log counts as that of Lictor", name)
		}
	}
}

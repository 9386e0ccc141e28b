package encryption

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"lictor/test/harness"
)

// Every combination of the verify settings, on the wire (CVE-2018-19653): the
// first bytes of an agent's connections to a server are TLS if and only if a
// setting asks for it or the server refuses anything else, and what an RPC
// carries is then never in the clear. One server gets all combinations. What the
// others change depends only on whether the agent begins with TLS.
func TestVerifyMatrix(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	front := c.IP(100)
	s.Set(harness.Keys{"serf_lan": front, "serf_wan": front, "advertise_addr": front})
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul"), ca)
	rec := harness.NewRecorder(t, net.JoinHostPort(front, harness.RPCPort), s.Addr(harness.RPCPort))

	type row struct {
		name string
		keys harness.Keys
		tls  bool // a setting asks for TLS on outgoing connections
	}
	var rows []row
	for bits := range 8 {
		in, out, host := bits&1 != 0, bits&2 != 0, bits&4 != 0
		rows = append(rows, row{fmt.Sprintf("incoming=%t,outgoing=%t,hostname=%t", in, out, host),
			harness.VerifyKeys(in, out, host), out || host})
	}
	stanza := func(name string, k harness.Keys) harness.Keys { return harness.Keys{"tls": harness.Keys{name: k}} }
	rows = append(rows,
		row{"tls.defaults.outgoing", stanza("defaults", harness.Keys{"verify_outgoing": true}), true},
		row{"tls.internal_rpc.outgoing", stanza("internal_rpc", harness.Keys{"verify_outgoing": true}), true},
		row{"tls.internal_rpc.hostname", stanza("internal_rpc", harness.Keys{"verify_server_hostname": true}), true},
		row{"tls.https.outgoing", stanza("https", harness.Keys{"verify_outgoing": true}), false},
	)
	plainAndTLS := []row{rows[0], rows[7]}
	servers := []struct {
		name    string
		keys    []harness.Keys
		speaks  bool // TLS
		demands bool
		rows    []row
	}{
		{"server-without-tls", nil, false, false, plainAndTLS},
		{"server-ready", []harness.Keys{harness.TLSFiles}, true, false, rows},
		{"server-strict", []harness.Keys{harness.TLSFiles, harness.VerifyKeys(true, true, true)}, true, true, plainAndTLS},
	}
	n := 0
	for _, srv := range servers {
		harness.Configure(t, s, append(srv.keys, harness.Keys{"encrypt": harness.GossipKey})...)
		harness.Must(t, s.Start())
		for _, row := range srv.rows {
			t.Run(srv.name+"/"+row.name, func(t *testing.T) {
				n++
				a := c.AddClient(fmt.Sprintf("c%d", n))
				harness.ShortenRPCHold(a)
				harness.Configure(t, a, harness.TLSFiles, row.keys, harness.Keys{"encrypt": harness.GossipKey})
				harness.PutTLSFiles(t, a, harness.Issue(t, ca, "client.dc1.consul"), ca)
				rec.Reset()
				harness.Must(t, a.Start("-retry-join="+front))
				defer a.Kill()

				// A datacenter that nobody has: the servers alone can say so.
				marker := fmt.Sprintf("marker-%d-in-clear", n)
				works := !row.tls || srv.speaks
				falls := !row.tls && srv.demands // plaintext is refused before a call is made, and TLS dialled
				if works {
					harness.Await(t, "an RPC", a.RPC)
				} else {
					harness.AwaitRefusal(t, a)
				}
				_, err := a.Get("/v1/status/peers?dc=" + marker)
				if err == nil {
					t.Error("there is such a datacenter")
				} else if reached := strings.Contains(err.Error(), "No path to datacenter"); reached != works {
					t.Errorf("the RPC reached a server: %t (%v)", reached, err)
				}
				conns := rec.FirstBytes(2)
				if len(conns) == 0 {
					t.Error("no connection was recorded")
				}
				for _, first := range conns {
					isTLS := first[0] == 3 && (len(first) < 2 || first[1] == 0x16)
					if isTLS != row.tls && !falls {
						t.Errorf("a connection began with % x, TLS wanted: %t", first, row.tls)
					}
				}
				switch saw := rec.Saw([]byte(marker)); {
				case saw && (row.tls || falls):
					t.Error("the marker was in the clear")
				case !saw && !row.tls && !falls: // or else this test sees nothing at all
					t.Error("the marker was not recorded")
				}
			})
		}
		s.Kill()
		rec.Drop()
	}
}

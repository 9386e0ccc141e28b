package hostile

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/test/harness"
)

// flood holds silent connections to a port of an agent until it is stopped: so many from
// each of so many addresses. What the agent closes is opened again.
func flood(c *harness.Cluster, a *harness.Agent, port string, addresses, each int) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	for i := range addresses * each {
		from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.IP(200 + i%addresses))}, Timeout: harness.Patience}
		wg.Go(func() {
			for {
				if conn, err := from.Dial("tcp", a.Addr(port)); err == nil {
					ended := make(chan struct{})
					go func() {
						conn.Read(make([]byte, 1))
						close(ended)
					}()
					select {
					case <-ended:
					case <-done:
					}
					conn.Close()
					<-ended
				}
				select {
				case <-done:
					return
				case <-time.After(2 * time.Second): // the machine is to be busy with more than this
				}
			}
		})
	}
	return func() { close(done); wg.Wait() }
}

// writes puts one key after the other below a prefix, through an agent, until it is
// stopped. A write that fails is made again: nobody can say whether one was committed that
// was under way when the leader changed. stop returns how many were acknowledged, and the
// error that ended it.
func writes(a *harness.Agent, prefix string) (stop func() (int64, error)) {
	var n atomic.Int64
	var first error
	done, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-done:
				return
			default:
			}
			if first = harness.Poll(fmt.Sprintf("write %d through %s", n.Load(), a.Name), func() error {
				_, err := a.Do("PUT", fmt.Sprintf("/v1/kv/%s/%d", prefix, n.Load()), []byte("x"))
				return err
			}); first != nil {
				return
			}
			n.Add(1)
			time.Sleep(harness.Pace) // real time: the pace of the load
		}
	}()
	return func() (int64, error) {
		close(done)
		<-ended
		return n.Load(), first
	}
}

// Outsiders hold more silent connections than there are places, to the RPC and the gossip
// port of every server. Meanwhile a server is restarted, a new client agent joins, and
// writes go on.
func TestSilentConnectionsKeepNobodyOut(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	servers := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")}
	client, late := c.AddClient("c1"), c.AddClient("late")
	harness.Must(t, c.Strict(harness.MustCA(t, "CA"), harness.Keys{
		"bootstrap_expect": 3,
		"performance":      harness.SteadyLeader["performance"],
		"limits":           harness.Keys{"rpc_handshake_timeout": "60s"}, // silence is not what ends a connection here
	}))
	for _, a := range append(servers, client) {
		harness.Must(t, a.Start())
	}
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "a leader", func() error { _, err := client.Do("PUT", "/v1/kv/first", []byte("x")); return err })

	for _, s := range servers {
		defer flood(c, s, harness.RPCPort, 7, 80)()
		defer flood(c, s, harness.LANPort, 9, 120)()
	}
	for _, s := range servers {
		harness.WantLog(t, s, 0, `reason="too many connections that have not sent a request yet"`)
		harness.WantLog(t, s, 0, `reason="too many gossip streams are open"`)
	}
	stop := writes(client, "flood")
	harness.Must(t, servers[2].Restart())
	harness.Must(t, late.Start())
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "the new agent to call a server", late.RPC)
	if _, err := late.Do("PUT", "/v1/kv/last", []byte("y")); err != nil {
		t.Errorf("a write through the new agent: %v", err)
	}
	harness.Await(t, "the server that was restarted to have the last write", func() error {
		_, err := servers[2].Get("/v1/kv/last?stale")
		return err
	})
	if n, err := stop(); err != nil || n == 0 {
		t.Errorf("%d writes, then: %v", n, err)
	}
}

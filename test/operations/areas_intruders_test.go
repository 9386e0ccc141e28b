package operations

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// Datacenters with certificates from the same CA cannot get into an area that they are no party to, nor by saying that
// they are another datacenter. Both ends say why.
func TestAreaIntruders(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	ca := harness.MustCA(t, "CA")
	add := func(name, dc, certificate string) *harness.Agent {
		a := c.AddServer(name)
		a.Set(harness.AreaKeys)
		a.Set(harness.Keys{"datacenter": dc, "bootstrap": true})
		harness.PutTLSFiles(t, a, harness.Issue(t, ca, harness.RoleName(true, certificate)), ca)
		harness.Configure(t, a, harness.TLSFiles, harness.VerifyKeys(true, true, true))
		harness.Must(t, a.Start())
		harness.AwaitLeader(t, a)
		return a
	}
	s1, t1 := add("s1", "dc1", "dc1"), add("t1", "dc2", "dc2")
	operator := func(a *harness.Agent, args ...string) harness.Result {
		t.Helper()
		r, err := c.CLI(c.Dir, append(append([]string{"operator", "area"}, args...), "-http-addr="+a.Addr(harness.HTTPPort))...)
		harness.Must(t, err)
		return r
	}
	operator(s1, "create", "-peer-datacenter=dc2")
	operator(t1, "create", "-peer-datacenter=dc1", "-retry-join="+s1.IP)
	harness.Await(t, "the honest area", func() error {
		members, err := areaMembers(s1, "dc2")
		if members["t1.dc2"] != "alive" {
			return io.EOF
		}
		return err
	})

	x := add("x", "dc4", "dc4")
	const noArea = `datacenter dc1 has no network area with datacenter dc4`
	mark := s1.Log().Mark()
	if r := operator(x, "create", "-peer-datacenter=dc1"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	r, err := c.CLI(c.Dir, "operator", "area", "join", "-peer-datacenter=dc1", "-http-addr="+x.Addr(harness.HTTPPort), s1.IP)
	if err != nil || r.Code != 1 || !strings.Contains(strings.ReplaceAll(r.Stdout, `\"`, `"`), noArea) {
		t.Errorf("dc4 joins: exit %d, %s, %v", r.Code, r.Stdout, err)
	}
	harness.WantLog(t, s1, mark, "refused a connection for a network area.*"+strings.ReplaceAll(noArea, `"`, `\\?"`))
	if _, err := x.Get("/v1/kv/?keys&dc=dc1"); err == nil {
		t.Error("dc4 reads in dc1")
	}

	for _, row := range []struct {
		names, own, reason string
	}{
		{harness.RoleName(true, "dc4"), "dc2", `says that it is a server of datacenter dc2, but its certificate is that of`},
		{harness.RoleName(true, "dc4"), "dc1", "only servers of datacenter dc1 can join"},
		{harness.RoleName(false, "dc2"), "dc2", `says that it is a server of datacenter dc2, but its certificate is that of`},
		{harness.RoleName(false, "dc1"), "dc1", "only servers of datacenter dc1 can join"},
		{harness.RoleName(true, "dc2"), "dc2", ""},
	} {
		cert := harness.Issue(t, ca, row.names)
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc2", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: ca.PEM, CertPEM: cert.CertPEM, KeyPEM: cert.KeyPEM, VerifyOutgoing: true}}, nil)
		harness.Must(t, err)
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		defer pool.Close()
		conn, err := pool.Dial(t.Context(), harness.RPCTarget(s1), rpc.ByteGossip)
		harness.Must(t, err)
		defer conn.Close()
		peer := "dc1"
		if row.own == peer {
			peer = "dc2"
		}
		_, err = conn.Write([]byte(greetArea('t', row.own, peer)))
		harness.Must(t, err)
		conn.SetReadDeadline(time.Now().Add(harness.Patience))
		answer, err := io.ReadAll(conn)
		if err != nil || len(answer) < 2 || row.reason == "" && len(answer) != 2 || !strings.Contains(string(answer), row.reason) {
			t.Errorf("a certificate of %s that says %s: %q, %v", row.names, row.own, answer, err)
		}
	}
	members, err := areaMembers(s1, "dc2")
	if err != nil || len(members) != 2 {
		t.Errorf("the area has %v, %v", members, err)
	}
}

// greetArea returns the greeting with which a server of own opens a connection for the area that links it with peer.
func greetArea(kind byte, own, peer string) string {
	return "\x01" + string(kind) + string(rune(len(own))) + own + string(rune(len(peer))) + peer
}

// startWithArea starts a server of dc1 that has a network area with dc2.
func startWithArea(t *testing.T) (*harness.Cluster, *harness.Agent) {
	t.Helper()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	s.Set(harness.Keys{"bootstrap": true})
	harness.Must(t, s.Start())
	harness.AwaitLeader(t, s)
	_, err := s.Do(http.MethodPost, "/v1/operator/area", []byte(`{"PeerDatacenter":"dc2"}`))
	harness.Must(t, err)
	return c, s
}

// Somebody without a certificate sends to the gossip of areas what no server would send. The servers close each
// connection, and go on.
func TestAreaOutsiders(t *testing.T) {
	t.Parallel()
	_, s := startWithArea(t)
	hello := func(kind byte, own, peer string) string { return "\x06" + greetArea(kind, own, peer) }
	for what, text := range map[string]string{
		"nothing": "\x06", "half a greeting": "\x06\x01s\x7fdc", "another version": "\x06\x09sxx", "noise": "\x06" + strings.Repeat("\xff", 4096),
		"a server of this datacenter": hello('p', "dc1", "dc2"), "a packet that does not end": hello('p', "dc2", "dc1") + "\xff\xff12",
		"a packet of noise": hello('p', "dc2", "dc1") + "\x00\x04\xde\xad\xbe\xef", "a stream of noise": hello('s', "dc2", "dc1") + strings.Repeat("\x09\xff", 100),
	} {
		conn, err := net.Dial("tcp", s.Addr(harness.RPCPort))
		harness.Must(t, err)
		_, err = conn.Write([]byte(text))
		harness.Must(t, err)
		if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
			t.Logf("%s: %v", what, err) // it is closed already
		}
		conn.SetReadDeadline(time.Now().Add(harness.Patience))
		if _, err := io.Copy(io.Discard, conn); err != nil && !strings.Contains(err.Error(), "reset") {
			t.Errorf("%s: the connection stays open: %v", what, err)
		}
		conn.Close()
	}

	// Each ping asks for an answer to another address. The server must not open a connection for each.
	flood := []byte(hello('p', "dc2", "dc1"))
	for i := range 20_000 {
		ping := fmt.Sprintf("\x00\x84\xa5SeqNo\x01\xa4Node\xa0\xaaSourceAddr\xa4\x7f\xf0%c%c\xaaSourcePort\xcd\x20\x6c", i>>7&0x7f, i&0x7f)
		flood = append(append(flood, 0, byte(len(ping))), ping...)
	}
	before, _, err := s.RSS()
	harness.Must(t, err)
	conn, err := net.Dial("tcp", s.Addr(harness.RPCPort)) // the server does not wait long for the first byte
	harness.Must(t, err)
	defer conn.Close()
	_, err = conn.Write(flood)
	harness.Must(t, err)
	harness.Must(t, conn.(*net.TCPConn).CloseWrite())
	_, err = io.Copy(io.Discard, conn) // the server has read everything when it closes the connection
	harness.Must(t, err)
	after, _, err := s.RSS()
	if err != nil || after > before+64<<20 {
		t.Errorf("20,000 pings take %d MiB, %v", (after-before)>>20, err)
	}
	if members, err := areaMembers(s, "dc2"); err != nil || len(members) != 1 {
		t.Errorf("the area has %v, %v", members, err)
	}
	harness.Must(t, s.RPC())
}

package operations

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/agent/members"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// areaThief speaks to the gossip of areas as a server would. cert is nil without a certificate.
type areaThief struct {
	t    *testing.T
	pool *rpcclient.Pool
	to   *harness.Agent
}

func newAreaThief(t *testing.T, to *harness.Agent, ca *harness.CA, cert *harness.Cert) *areaThief {
	t.Helper()
	pc := rpcclient.PoolConfig{LocalAddr: netip.MustParseAddr("127.66.6.6")}
	if cert != nil {
		var err error
		pc.TLS, err = tlsutil.New(tlsutil.Config{Datacenter: "dc2", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: ca.PEM, CertPEM: cert.CertPEM, KeyPEM: cert.KeyPEM, VerifyOutgoing: true}}, nil)
		harness.Must(t, err)
	}
	pool := rpcclient.NewPool(pc)
	t.Cleanup(func() { pool.Close() })
	return &areaThief{t, pool, to}
}

// open opens a connection, and returns the reason if it is refused.
func (th *areaThief) open(kind byte, own string) (net.Conn, string) {
	th.t.Helper()
	conn, err := th.pool.Dial(th.t.Context(), harness.RPCTarget(th.to), rpc.ByteGossip)
	harness.Must(th.t, err)
	th.t.Cleanup(func() { conn.Close() })
	_, err = conn.Write([]byte(greetArea(kind, own, "dc1")))
	harness.Must(th.t, err)
	var size [2]byte
	_, err = io.ReadFull(conn, size[:])
	harness.Must(th.t, err)
	reason := make([]byte, binary.BigEndian.Uint16(size[:]))
	_, err = io.ReadFull(conn, reason)
	harness.Must(th.t, err)
	return conn, string(reason)
}

// announce sends a packet that says that a server is alive, and where.
func (th *areaThief) announce(conn net.Conn, name, dc, ip string) {
	th.t.Helper()
	encode := func(v any) (b []byte) {
		harness.Must(th.t, codec.NewEncoderBytes(&b, &codec.MsgpackHandle{}).Encode(v))
		return b
	}
	tags := members.Tags{Role: members.RoleServer, Datacenter: dc, ID: "11111111-2222-3333-4444-555555555555", Build: "1.20.0:x", Protocol: "2", RPCPort: 8300, RaftProtocol: "3"}
	alive := encode(struct {
		Incarnation uint32
		Node        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Vsn         []uint8
	}{1, name, netip.MustParseAddr(ip).AsSlice(), 8300, append([]byte{255}, encode(tags.Map())...), []byte{1, 5, 2, 2, 5, 4}})
	packet := append([]byte{4}, alive...)
	_, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(packet))), packet...))
	harness.Must(th.t, err)
}

func (th *areaThief) call(method string, req, reply any) error {
	return th.pool.Call(th.t.Context(), harness.RPCTarget(th.to), method, req, reply)
}

// A cluster has a gossip key, and no TLS. Its area with another datacenter must not make a member of somebody who has
// neither: members can read and write data.
func TestAreaNeedsNoOutsiders(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Configure(t, s, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true})
	harness.Must(t, s.Start())
	harness.AwaitLeader(t, s)
	_, err := s.Do(http.MethodPost, "/v1/operator/area", []byte(`{"PeerDatacenter":"dc2","RetryJoin":["127.66.6.7"]}`))
	harness.Must(t, err)
	th := newAreaThief(t, s, nil, nil)
	if _, reason := th.open('p', "dc2"); !strings.Contains(reason, "127.66.6.6 shows no certificate, and this server of datacenter dc1 does not know it") {
		t.Errorf("an outsider is refused because of %q", reason)
	}
	if err := th.call("KVS.Get", &wire.KeyRequest{Datacenter: "dc1", Key: "secret"}, &wire.IndexedDirEntries{}); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("he reads: %v", err)
	}
}

// Everything is strict, and somebody has the files of a server of another datacenter, or of a client agent.
func TestAreaStolenCertificates(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	ca := harness.MustCA(t, "CA")
	add := func(name, dc string) *harness.Agent {
		a := c.AddServer(name)
		a.Set(harness.AreaKeys)
		a.Set(harness.Keys{"datacenter": dc, "bootstrap": true})
		harness.PutTLSFiles(t, a, harness.Issue(t, ca, harness.RoleName(true, dc)), ca)
		harness.Configure(t, a, harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt": harness.GossipKey})
		harness.Must(t, a.Start())
		harness.AwaitLeader(t, a)
		return a
	}
	s1, t1 := add("s1", "dc1"), add("t1", "dc2")
	for a, body := range map[*harness.Agent]string{s1: `{"PeerDatacenter":"dc2","UseTLS":true}`, t1: `{"PeerDatacenter":"dc1","RetryJoin":["` + s1.IP + `"]}`} {
		_, err := a.Do(http.MethodPost, "/v1/operator/area", []byte(body))
		harness.Must(t, err)
	}
	linked := func() error {
		members, err := areaMembers(s1, "dc2")
		if members["t1.dc2"] != "alive" {
			return fmt.Errorf("%v, %w", members, err)
		}
		_, err = s1.Get("/v1/catalog/nodes?dc=dc2")
		return err
	}
	harness.Await(t, "the honest area", linked)
	server := newAreaThief(t, s1, ca, harness.Issue(t, ca, harness.RoleName(true, "dc2")))
	client := newAreaThief(t, s1, ca, harness.Issue(t, ca, harness.RoleName(false, "dc1")))

	t.Run("says that an honest server is in another datacenter", func(t *testing.T) {
		conn, reason := server.open('p', "dc2")
		if reason != "" {
			t.Fatal(reason)
		}
		server.announce(conn, "zz.dc1", "dc1", t1.IP)
		harness.Await(t, "the lie to arrive", func() error {
			members, err := areaMembers(s1, "dc2")
			if members["zz.dc1"] == "" {
				return fmt.Errorf("%v, %w", members, err)
			}
			return nil
		})
		var areas []wire.Area
		harness.Must(t, s1.GetJSON("/v1/operator/area", &areas))
		b, err := s1.Do(http.MethodPut, "/v1/operator/area/"+areas[0].ID+"/join", []byte(`["`+t1.IP+`"]`)) // opens a connection
		if err != nil || !strings.Contains(string(b), `"Joined":true`) {
			t.Errorf("the honest server cannot be reached any more: %s, %v", b, err)
		}
	})
	t.Run("lowers the encryption", func(t *testing.T) {
		for who, th := range map[string]*areaThief{"a server of dc2": server, "a client of dc1": client} {
			var list wire.IndexedAreas
			harness.Must(t, th.call("Operator.AreaList", &wire.DCSpecificRequest{Datacenter: "dc1"}, &list))
			area := *list.Areas[0]
			area.UseTLS = false
			for _, op := range []string{wire.AreaUpdate, wire.AreaDelete} {
				if err := th.call("Operator.AreaApply", &wire.AreaRequest{Datacenter: "dc1", Op: op, Area: area}, new(string)); !errors.Is(err, wire.ErrPermissionDenied) {
					t.Errorf("%s: %s: %v", who, op, err)
				}
			}
		}
	})
	t.Run("fills the log", func(t *testing.T) {
		mark := s1.Log().Mark()
		for i := range 100 {
			if _, reason := client.open('p', fmt.Sprint("d", i)); reason == "" {
				t.Fatal("it is not refused")
			}
		}
		const line = "refused a connection for a network area"
		harness.WantLog(t, s1, mark, line)
		if n := strings.Count(s1.Log().Since(mark), line); n > 5 {
			t.Errorf("100 connections cause %d lines", n)
		}
	})
}

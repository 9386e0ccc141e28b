package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit/connlimit"
	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Networks of the peers of a port. Gossip knows the first three.
const (
	serverNet   = "10.1.0.0"
	remoteNet   = "10.2.0.0"
	clientNet   = "10.3.0.0"
	outsiderNet = "10.4.0.0"
)

// port is a server with TLS that serves connections in memory. It must be used under synctest.
type port struct {
	*Server
	t  *testing.T
	ca *tlsutil.Pair
}

func newPort(t *testing.T, l Limits) port {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	p := port{t: t, ca: ca}
	roles := map[byte]tlsutil.Role{1: tlsutil.RoleServer, 2: tlsutil.RoleRemoteServer, 3: tlsutil.RoleClient}
	roleAt := func(ip netip.Addr) tlsutil.Role { return roles[ip.As4()[1]] }
	p.Server, err = New(Config{
		Table: Table{wire.MethodStatusPing: {Access: wire.AllowAll, Handle: func(context.Context, *Call) error { return nil }}},
		TLS:   p.settings(tlsutil.RoleServer), Limits: l, AddrRole: roleAt,
		NameOf: func(ip netip.Addr) string {
			if roleAt(ip) == tlsutil.RoleNone {
				return ""
			}
			return "a member"
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func (p port) settings(role tlsutil.Role) *tlsutil.Configurator {
	cert, err := tlsutil.IssueCertificate(p.ca, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		p.t.Fatal(err)
	}
	stanza := tlsutil.Stanza{CAPEM: p.ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		p.t.Fatal(err)
	}
	return conf
}

// dial returns a connection that has sent nothing yet.
func (p port) dial(from netip.Addr) net.Conn {
	near, far := net.Pipe()
	p.t.Cleanup(func() { far.Close() })
	if sc := p.admit(remoteAt{near, from}); sc != nil {
		go p.handle(p.t.Context(), sc)
	}
	return far
}

type remoteAt struct {
	net.Conn
	from netip.Addr
}

func (c remoteAt) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.from, 1))
}

// secure returns the TLS client of a peer with a role. Its handshake has not begun.
func (p port) secure(raw net.Conn, role tlsutil.Role) *tls.Conn {
	conf, err := p.settings(role).OutgoingRPC("dc1")
	if err != nil {
		p.t.Fatal(err)
	}
	return tls.Client(socket.WithPrefix(raw, rpc.ByteTLS), conf)
}

// ping makes the first call over a connection, and leaves it open.
func (p port) ping(raw net.Conn, role tlsutil.Role) error {
	conn := socket.WithPrefix(p.secure(raw, role), rpc.ByteRPC)
	return CallOn(conn, wire.MethodStatusPing)
}

// hold opens connections that count as having sent a request, one from each address.
func (p port) hold(network string, addresses int) {
	for i := range addresses {
		near, _ := net.Pipe()
		if sc := p.admit(remoteAt{near, nth(network, 100+i)}); sc != nil {
			sc.markRequested()
		}
	}
}

// A server gets in whoever has filled the port. Nobody else gets a place by a server's address, or by being taken for a server.
func TestRoomForServers(t *testing.T) {
	const places = 20
	for _, row := range []struct {
		filler, from string
		role         tlsutil.Role
		flood        int // silent connections of outsiders and of clients, from this many addresses, before the handshake
		served       bool
	}{
		{filler: clientNet, from: serverNet, role: tlsutil.RoleServer, flood: 1000, served: true},
		{filler: clientNet, from: remoteNet, role: tlsutil.RoleServer, flood: 1000, served: true},
		{filler: outsiderNet, from: serverNet, role: tlsutil.RoleServer, flood: 1000, served: true},
		{filler: remoteNet, from: serverNet, role: tlsutil.RoleServer, flood: 1000, served: true},
		{filler: clientNet, from: outsiderNet, role: tlsutil.RoleServer, flood: 10, served: true},
		{filler: clientNet, from: outsiderNet, role: tlsutil.RoleClient},
		{filler: clientNet, from: clientNet, role: tlsutil.RoleClient},
		{filler: outsiderNet, from: clientNet, role: tlsutil.RoleClient, served: true},
	} {
		t.Run(fmt.Sprintf("%+v", row), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPort(t, Limits{MaxConns: places})
				p.hold(row.filler, places)
				conn := p.dial(nth(row.from, 1))
				for i := 0; i < 1000 && row.flood > 0; i++ {
					p.dial(nth(outsiderNet, 1000+i%row.flood))
					p.dial(nth(clientNet, 1000+i%row.flood))
				}
				if err := p.ping(conn, row.role); (err == nil) != row.served {
					t.Errorf("the call returned %v", err)
				}
				if open := p.Stats().Conns; open > places+maxCandidates {
					t.Errorf("%d connections are open", open)
				}
			})
		})
	}
}

func TestAClientAtTheAddressOfAServerIsAMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, Limits{MaxConnsPerClient: 3})
		for i := range 6 {
			if err := p.ping(p.dial(nth(serverNet, 1)), tlsutil.RoleClient); (err == nil) != (i < 3) {
				t.Errorf("call %d returned %v", i, err)
			}
		}
		if err := p.ping(p.dial(nth(serverNet, 1)), tlsutil.RoleServer); err != nil {
			t.Errorf("the server itself: %v", err)
		}
	})
}

// takeSlots takes all handshake slots of a group for a time.
func (p port) takeSlots(g peerGroup, d time.Duration) {
	handshakes := p.conns[g].handshakes
	for range cap(handshakes) {
		handshakes <- struct{}{}
		time.AfterFunc(d, func() { <-handshakes })
	}
}

func TestHandshakesTakeTurns(t *testing.T) {
	const busy = maxPermitWait - time.Second // longer than Limits.HandshakeTimeout
	for _, row := range []struct {
		busy  peerGroup
		from  string
		role  tlsutil.Role
		waits time.Duration
	}{
		{groupMembers, clientNet, tlsutil.RoleClient, busy},
		{groupMembers, serverNet, tlsutil.RoleServer, 0},
		{groupUnknown, outsiderNet, tlsutil.RoleClient, busy},
		{groupUnknown, clientNet, tlsutil.RoleClient, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, begun := newPort(t, Limits{}), time.Now()
			p.takeSlots(row.busy, busy)
			if err := p.ping(p.dial(nth(row.from, 1)), row.role); err != nil || time.Since(begun) != row.waits {
				t.Errorf("%+v: the call returned %v after %s", row, err, time.Since(begun))
			}
		})
	}
}

func TestAHandshakeGivesUpItsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, begun := newPort(t, Limits{MaxConnsPerClient: 1}), time.Now()
		p.takeSlots(groupMembers, time.Minute)
		err := p.ping(p.dial(nth(clientNet, 1)), tlsutil.RoleClient)
		if !socket.HungUp(err) || time.Since(begun) != maxPermitWait {
			t.Errorf("the call returned %v after %s", err, time.Since(begun))
		}

		// A connection that has lost its place does not wait on.
		go p.secure(p.dial(nth(clientNet, 1)), tlsutil.RoleClient).Handshake()
		synctest.Wait()
		first, _ := p.conns[groupMembers].all.Oldest(nth(clientNet, 1))
		begun = time.Now()
		p.dial(nth(clientNet, 1))
		if <-first.gone; time.Since(begun) > 0 {
			t.Errorf("it has waited for %s", time.Since(begun))
		}
	})
}

// stallingConn lets a number of reads and writes pass, and then waits until the test ends.
type stallingConn struct {
	net.Conn
	ctx   context.Context
	steps int
}

func (c *stallingConn) step(do func([]byte) (int, error), p []byte) (int, error) {
	if c.steps--; c.steps < 0 {
		<-c.ctx.Done()
		return 0, errors.ErrUnsupported
	}
	return do(p)
}

func (c *stallingConn) Read(p []byte) (int, error)  { return c.step(c.Conn.Read, p) }
func (c *stallingConn) Write(p []byte) (int, error) { return c.step(c.Conn.Write, p) }

func TestAPeerThatStallsHasNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPort(t, Limits{})
		for steps := range 8 {
			go p.secure(&stallingConn{p.dial(nth(outsiderNet, 1)), t.Context(), steps}, tlsutil.RoleClient).Handshake()
			synctest.Wait()
			if len(p.conns[groupUnknown].handshakes) > 0 {
				t.Fatalf("a peer that stalls after %d steps has a slot", steps)
			}
		}
	})
}

// A follower forwards the calls of all its clients over one session.
func TestPriorityOfStreams(t *testing.T) {
	for _, row := range []struct {
		from         string
		role         tlsutil.Role
		priority     connlimit.Priority
		sessionLimit int
	}{
		{clientNet, tlsutil.RoleServer, connlimit.Server, 1000},
		{clientNet, tlsutil.RoleClient, connlimit.Member, 10},
		{outsiderNet, tlsutil.RoleClient, connlimit.Caller, 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPort(t, Limits{MaxStreams: 10, MaxTotalStreams: 1000})
			if err := p.ping(p.dial(nth(row.from, 1)), row.role); err != nil {
				t.Fatal(err)
			}
			priority := p.establishedConns()[0].streamPriority()
			if sessionLimit, _, _ := p.limits().forStreams(priority); priority != row.priority || sessionLimit != row.sessionLimit {
				t.Errorf("%+v: the priority is %d, and a session may have %d streams", row, priority, sessionLimit)
			}
		})
	}
}

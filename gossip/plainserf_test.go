package gossip

import (
	"crypto/fips140"
	"encoding/base64"
	"errors"
	"io"
	"log"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// The tests in this file run Serf and memberlist as Consul does: with their own encryption, and with nothing of this package.

// plainTransport is a memberlist.Transport on the network in memory.
type plainTransport struct {
	t        *testing.T
	addr     netip.AddrPort
	listener net.Listener
	socket   PacketSocket
	packets  chan *memberlist.Packet
	streams  chan net.Conn
	starting func()      // called when memberlist first asks for its address; may be nil
	read     atomic.Bool // memberlist has begun to read
}

func newPlainTransport(t *testing.T) *plainTransport {
	p := &plainTransport{
		t: t, addr: netip.AddrPortFrom(newIP(), 8301), packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 64),
	}
	var err error
	if p.listener, p.socket, err = memory.Listen(p.addr); err != nil {
		t.Fatal(err)
	}
	go func() {
		for {
			c, err := p.listener.Accept()
			if err != nil {
				return
			}
			p.streams <- c
		}
	}()
	go func() {
		b := make([]byte, maxPacket)
		for {
			n, from, err := p.socket.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			p.packets <- &memberlist.Packet{Buf: slices.Clone(b[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}
		}
	}()
	return p
}

func (p *plainTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	if p.starting != nil {
		p.starting()
	}
	return p.addr.Addr().AsSlice(), int(p.addr.Port()), nil
}

func (p *plainTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	_, err := p.socket.WriteToUDPAddrPort(b, netip.MustParseAddrPort(addr))
	return time.Now(), err
}

func (p *plainTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return memory.Dial(p.t.Context(), net.TCPAddrFromAddrPort(p.addr), addr, timeout)
}

func (p *plainTransport) PacketCh() <-chan *memberlist.Packet { p.read.Store(true); return p.packets }
func (p *plainTransport) StreamCh() <-chan net.Conn           { p.read.Store(true); return p.streams }
func (p *plainTransport) Shutdown() error                     { return errors.Join(p.listener.Close(), p.socket.Close()) }

// plainConfig returns the configuration of a Serf with this key, which may be nil.
func plainConfig(t *testing.T, name string, key []byte) (*serf.Config, *plainTransport) {
	conf, transport := serf.DefaultConfig(), newPlainTransport(t)
	conf.NodeName, conf.Tags = name, map[string]string{"role": "node", "dc": "dc1", "id": "id-" + name}
	conf.Logger = log.New(io.Discard, "", 0)
	conf.MemberlistConfig.Transport, conf.MemberlistConfig.Logger, conf.MemberlistConfig.SecretKey = transport, conf.Logger, key
	return conf, transport
}

func startPlain(t *testing.T, conf *serf.Config) *serf.Serf {
	s, err := serf.Create(conf)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Shutdown() })
	return s
}

// simulatePlain is simulate for memberlist's own encryption, which fips140=only would refuse.
func simulatePlain(t *testing.T, test func(*testing.T)) {
	simulate(t, func(t *testing.T) { fips140.WithoutEnforcement(func() { test(t) }) })
}

// A pool and a plain Serf understand each other's encrypted packets and streams, and change each other's keys.
//
// What we rely on in Serf: its queries about keys.
// Why: it asks only once, does not name who is silent, and cannot get a keyring while it runs.
//
// What we rely on in memberlist: the format of its encryption, and one Write for each message of a stream.
// Why: it reads its settings for encryption only when it starts.
func TestKeysOfAPlainSerf(t *testing.T) {
	simulatePlain(t, func(t *testing.T) {
		c, _ := config("pool", keyA)
		conf, _ := plainConfig(t, "plain", keyA)
		p, plain := open(t, c), startPlain(t, conf)
		if _, err := plain.Join([]string{c.Bind.String()}, false); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "the pool to have both members", func() bool { return p.NumAlive() == 2 })
		a, b := base64.StdEncoding.EncodeToString(keyA), base64.StdEncoding.EncodeToString(keyB)
		bothHaveOnly := func(key string) {
			t.Helper()
			want := map[string]int{key: 2}
			if r, err := p.Keyring("list", "", 0); err != nil || !maps.Equal(r.Keys, want) || !maps.Equal(r.PrimaryKeys, want) {
				t.Fatalf("the pool lists %+v, %v", r, err)
			}
			if r, err := plain.KeyManager().ListKeys(); err != nil || !maps.Equal(r.Keys, want) || !maps.Equal(r.PrimaryKeys, want) {
				t.Fatalf("Serf lists %+v, %v", r, err)
			}
		}
		for _, step := range [][2]string{{"install", b}, {"use", b}, {"remove", a}} {
			if r, err := p.Keyring(step[0], step[1], 0); err != nil {
				t.Fatalf("%s by the pool: %+v, %v", step[0], r, err)
			}
		}
		bothHaveOnly(b)
		keys := plain.KeyManager()
		for _, step := range []struct {
			change func(string) (*serf.KeyResponse, error)
			key    string
		}{{keys.InstallKey, a}, {keys.UseKey, a}, {keys.RemoveKey, b}} {
			if r, err := step.change(step.key); err != nil {
				t.Fatalf("a change by Serf: %+v, %v", r, err)
			}
		}
		bothHaveOnly(a)
	})
}

// A pool explains the errors with which memberlist refuses it.
func TestRefusalsOfAPlainSerf(t *testing.T) {
	for _, row := range []struct {
		ours, theirs []byte
		compresses   bool
		want         string
	}{
		{nil, keyA, true, "this agent has no gossip key"},
		{keyA, nil, false, "the peer has no gossip key"},
		{keyA, nil, true, "the peer answers in plaintext"}, // a strict pool does not unpack plaintext, even to read an error
		{keyA, keyB, true, "another gossip key"},
	} {
		t.Run(row.want, func(t *testing.T) {
			simulatePlain(t, func(t *testing.T) {
				c, _ := config("pool", row.ours)
				conf, transport := plainConfig(t, "plain", row.theirs)
				conf.MemberlistConfig.EnableCompression = row.compresses
				startPlain(t, conf)
				_, failed := open(t, c).Join(t.Context(), []string{transport.addr.String()})
				if len(failed) != 1 || !strings.Contains(failed[0].Err.Error(), row.want) {
					t.Fatalf("the join ends with %v", failed)
				}
				if peer := addrInJoinError(failed[0].Err.Error()); peer != transport.addr {
					t.Errorf("the address in %q is %s", failed[0].Err, peer)
				}
			})
		})
	}
}

// spy stands in front of Serf's delegates, as Pool.interpose does, and notes which of them memberlist calls.
type spy struct {
	memberlist.Delegate
	memberlist.EventDelegate
	serfs  memberlist.Config // has Serf's delegates
	called sync.Map
}

func (s *spy) NotifyMsg(b []byte) { s.called.Store("Delegate", true); s.Delegate.NotifyMsg(b) }

func (s *spy) NotifyJoin(n *memberlist.Node) {
	s.called.Store("Events", true)
	s.EventDelegate.NotifyJoin(n)
}

func (s *spy) NotifyConflict(known, other *memberlist.Node) {
	s.called.Store("Conflict", true)
	s.serfs.Conflict.NotifyConflict(known, other)
}

func (s *spy) NotifyAlive(n *memberlist.Node) error {
	s.called.Store("Alive", true)
	return s.serfs.Alive.NotifyAlive(n)
}

func (s *spy) NotifyMerge(nodes []*memberlist.Node) error {
	s.called.Store("Merge", true)
	return s.serfs.Merge.NotifyMerge(nodes)
}

type mergeAll struct{}

func (mergeAll) NotifyMerge([]*serf.Member) error { return nil }

// When memberlist first asks its transport for the address, Serf has set its delegates, and nothing runs yet. Both libraries use
// what is put into their configuration then.
//
// What we rely on in Serf and memberlist: their delegates and EventCh can be replaced in the first call of FinalAdvertiseAddr.
// Why: Serf overwrites the delegates, and has no way to check a message first.
func TestDelegatesCanBeReplacedWhileSerfStarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		conf, transport := plainConfig(t, "a", nil)
		conf.Merge, conf.EnableNameConflictResolution = mergeAll{}, false
		s, events, mc := new(spy), make(chan serf.Event, 64), conf.MemberlistConfig
		transport.starting = sync.OnceFunc(func() {
			if synctest.Wait(); transport.read.Load() {
				t.Error("memberlist already reads from its transport")
			}
			s.Delegate, s.EventDelegate, s.serfs = mc.Delegate, mc.Events, *mc
			if slices.Contains([]any{mc.Delegate, mc.Events, mc.Conflict, mc.Alive, mc.Merge}, nil) {
				t.Fatalf("Serf has not set all delegates: %+v", mc)
			}
			mc.Delegate, mc.Events, mc.Conflict, mc.Alive, mc.Merge, conf.EventCh = s, s, s, s, s, events
		})
		startPlain(t, conf)
		for _, name := range []string{"b", "a"} { // the second one has a conflict
			other, _ := plainConfig(t, name, nil)
			other.EnableNameConflictResolution = false
			if _, err := startPlain(t, other).Join([]string{transport.addr.String()}, false); err != nil {
				t.Fatal(err)
			}
		}
		for _, delegate := range []string{"Delegate", "Events", "Conflict", "Alive", "Merge"} {
			expect.Eventually(t, "a call of "+delegate, func() bool { _, called := s.called.Load(delegate); return called })
		}
		if len(events) == 0 {
			t.Error("Serf sends no events to the new channel")
		}
	})
}

package gossip

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// filtered is the network in memory, in which a pool sends only the packets that pass.
type filtered struct {
	Network
	pass func(packet []byte) bool
}

func (f filtered) Listen(at netip.AddrPort) (net.Listener, PacketSocket, error) {
	ln, socket, err := f.Network.Listen(at)
	return ln, filteredSocket{socket, f.pass}, err
}

type filteredSocket struct {
	PacketSocket
	pass func([]byte) bool
}

func (s filteredSocket) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	if !s.pass(b) {
		return len(b), nil
	}
	return s.PacketSocket.WriteToUDPAddrPort(b, to)
}

func noise(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

// Every kind of packet, at its largest, fits through an MTU of 1280 with IPv6.
//
// What we rely on in memberlist: what it adds to UDPBufferSize, and that its checksum is optional.
// Why: full packets must fit through an MTU of 1280, and the largest event must still be sent.
func TestPacketsFitThroughTunnels(t *testing.T) {
	t.Parallel()
	// fire sends events with these sizes of payload at once, and waits for all of them at the other member.
	fire := func(t *testing.T, from, to *Pool, sizes ...int) {
		sub := to.Subscribe(len(sizes) + 64)
		defer sub.Close()
		for _, size := range sizes {
			if err := from.UserEvent("e", noise(size)); err != nil {
				t.Fatal(err)
			}
		}
		for missing, end := len(sizes), time.After(10*time.Second); missing > 0; { // a push/pull would bring them later
			select {
			case ev := <-sub.C:
				if ev.EventType() == serf.EventUser {
					missing--
				}
			case <-end:
				t.Fatalf("%d events have not arrived", missing)
			}
		}
	}
	largestPayload := maxEventBytes - len(message(serfUserEvent, struct {
		LTime         uint64
		Name, Payload string
		CC            bool
	}{1, "e", strings.Repeat("x", 1000), false})) + 1000
	for name, send := range map[string]func(t *testing.T, a, b *Pool){
		"the largest event": func(t *testing.T, a, b *Pool) {
			if a.UserEvent("e", noise(largestPayload+1)) == nil {
				t.Fatal("there are larger events")
			}
			fire(t, a, b, largestPayload)
		},
		"a burst of events": func(t *testing.T, a, b *Pool) {
			var sizes []int
			for size := range 200 {
				sizes = append(sizes, size+8)
			}
			fire(t, a, b, sizes...)
		},
		"tags beside events": func(t *testing.T, a, b *Pool) {
			for size := 560; size < 600; size++ {
				tags := map[string]string{"role": "node", "dc": "dc1", "id": "id-a", "note": fmt.Sprintf("%0470d", size)}
				if err := a.SetTags(tags); err != nil {
					t.Fatal(err)
				}
				fire(t, a, b, size)
			}
		},
		"queries and relayed answers": func(t *testing.T, a, b *Pool) {
			sub := b.Subscribe(64)
			defer sub.Close()
			var response *serf.QueryResponse
			for size := 1024; response == nil; size-- {
				response, _ = a.Query("q", noise(size), &serf.QueryParam{RelayFactor: 1, FilterNodes: []string{"b"}})
			}
			for ev := range sub.C {
				if q, ok := ev.(*serf.Query); ok {
					for size := 1024; size > 0 && q.Respond(noise(size)) != nil; size-- {
					}
					break
				}
			}
			if _, ok := <-response.ResponseCh(); !ok {
				t.Error("there is no answer")
			}
		},
		"a full list of keys": func(t *testing.T, a, _ *Pool) {
			for range 25 {
				if _, err := a.Keyring("install", base64.StdEncoding.EncodeToString(noise(32)), 1); err != nil {
					t.Fatal(err)
				}
			}
			if r, err := a.Keyring("list", "", 1); err != nil || len(r.Keys) < 16 {
				t.Errorf("%d keys: %v", len(r.Keys), err)
			}
		},
	} {
		for _, encrypts := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, encrypted %t", name, encrypts), func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					var tooLarge atomic.Int64
					fits := func(packet []byte) bool {
						if len(packet)+48 > 1280 {
							tooLarge.Store(int64(len(packet)))
						}
						return true
					}
					var pools []*Pool
					for _, name := range []string{"a", "b", "c"} {
						c, _ := config(name, keyA)
						c.Network, c.Keyring.VerifyIncoming, c.Keyring.VerifyOutgoing = filtered{memory, fits}, encrypts, encrypts
						c.Timers.RetransmitMult = 20 // so that gossip misses no member by chance
						pools = append(pools, open(t, c))
					}
					join(t, pools[1], pools[0])
					join(t, pools[2], pools[0])
					expect.Eventually(t, "all to know each other", func() bool { return pools[1].NumAlive() == 3 })
					send(t, pools[0], pools[1])
					if n := tooLarge.Load(); n > 0 {
						t.Errorf("a packet has %d bytes", n)
					}
					for _, p := range pools {
						p.Shutdown()
					}
				})
			})
		}
	}
}

package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// leaveTap is a network that records the Lamport times of the leave intents that are sent through it. It ignores times below one
// that it has: tellLeavingMembers may send those, and they have no effect.
type leaveTap struct {
	Network
	key []byte // nil for plaintext

	mu    sync.Mutex // guards times
	times []uint64
}

func (n *leaveTap) Listen(at netip.AddrPort) (net.Listener, PacketSocket, error) {
	streams, packets, err := n.Network.Listen(at)
	return streams, tappedSocket{packets, n}, err
}

func (n *leaveTap) record(packet []byte) {
	if n.key != nil {
		packet, _, _ = newKeys(n.key).open(slices.Clone(packet), nil)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	everyMessage(packet, func(kind byte, body []byte) bool {
		var leave leaveIntent
		if kind == msgUser && body[0] == serfLeave && decode(body[1:], &leave) == nil {
			if len(n.times) == 0 || leave.LTime > n.times[len(n.times)-1] {
				n.times = append(n.times, leave.LTime)
			}
		}
		return true
	})
}

func (n *leaveTap) sentTimes() []uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.times)
}

type tappedSocket struct {
	PacketSocket
	tap *leaveTap
}

func (s tappedSocket) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	s.tap.record(b)
	return s.PacketSocket.WriteToUDPAddrPort(b, to)
}

// A leave has one Lamport time, although the other members repeat it to the member that leaves. When that member is back, it refutes
// a stale leave, even one with the time of its new join.
func TestLeaveIsAnnouncedOnce(t *testing.T) {
	for _, kind := range []Kind{LAN, WAN} {
		for encryption, key := range map[string][]byte{"plaintext": nil, "encrypted": keyA} {
			t.Run(fmt.Sprint(kind, " ", encryption), func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					tap := &leaveTap{Network: memory, key: key}
					var pools []*Pool
					for _, name := range []string{"a", "b", "c", "leaver"} {
						c := defaultTimers(name, kind == WAN)
						c.Kind, c.Keyring.Key, c.Network = kind, key, tap
						pools = append(pools, open(t, c))
					}
					others, leaver := pools[:3], pools[3]
					name := leaver.cfg.name()
					allSee := func(want serf.MemberStatus) func() bool {
						return func() bool {
							return !slices.ContainsFunc(others, func(p *Pool) bool { return status(p, name) != want })
						}
					}
					for _, p := range pools[1:] {
						join(t, p, pools[0])
					}
					time.Sleep(2 * announceJoinWindow) // of the fake clock

					if err := leaver.Leave(t.Context()); err != nil {
						t.Fatal(err)
					}
					leaver.Shutdown()
					if times := tap.sentTimes(); len(times) != 1 {
						t.Errorf("the leave was sent with the times %v", times)
					}
					expect.Eventually(t, "all to see the member as left", allSee(serf.StatusLeft))

					back := open(t, leaver.cfg)
					join(t, back, pools[0])
					time.Sleep(2 * announceJoinWindow) // of the fake clock
					// Gossip that is due at this moment could bring the join to the others before the stale leave.
					synctest.Wait()
					const joinedAt = 1000
					back.memberlistConfig.Delegate.NotifyMsg(message(serfJoin, joinIntent{joinedAt, name}))
					for _, p := range others {
						p.memberlistConfig.Delegate.NotifyMsg(message(serfLeave, leaveIntent{LTime: joinedAt, Node: name}))
					}
					if !allSee(serf.StatusLeaving)() {
						t.Fatal("the stale leave has had no effect, so this test shows nothing")
					}
					expect.Eventually(t, "all to see the member as alive", allSee(serf.StatusAlive))
				})
			})
		}
	}
}

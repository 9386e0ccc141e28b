package gossip

import (
	"context"
	"fmt"
	"math"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// hears makes a pool receive one of Serf's messages.
func hears(p *Pool, kind byte, body any) {
	p.inject(append([]byte{msgUser}, message(kind, body)...))
}

// A prune removes a dead member everywhere, and never a live one.
func TestPrune(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, logged := config("a", keyA)
		cb, _ := config("b", keyA)
		cc, _ := config("c", keyA)
		a, b, c := open(t, ca), open(t, cb), open(t, cc)
		join(t, b, a)
		join(t, c, a)
		expect.Eventually(t, "all to see each other", func() bool { return a.NumAlive() == 3 && b.NumAlive() == 3 && c.NumAlive() == 3 })
		hears(a, serfLeave, leaveIntent{LTime: 1000, Node: "b", Prune: true})
		expect.Eventually(t, "the prune to be heard", func() bool { return strings.Contains(logged.String(), "asked to prune a member that is alive") })
		expect.Eventually(t, "b to contradict", func() bool { return status(a, "b") == serf.StatusAlive && status(c, "b") == serf.StatusAlive })
		if err := a.Prune("b"); err != nil {
			t.Errorf("force-leave of a live member: %v", err)
		}
		expect.Eventually(t, "b to contradict again", func() bool { return status(a, "b") == serf.StatusAlive && status(c, "b") == serf.StatusAlive })
		for _, p := range []*Pool{a, c} {
			if left := p.Stats()["left"]; left != "0" {
				t.Errorf("%s has seen %s members leave", p.cfg.Node, left)
			}
		}

		b.Shutdown()
		expect.Eventually(t, "b to fail", func() bool { return status(a, "b") == serf.StatusFailed && status(c, "b") == serf.StatusFailed })
		if err := a.Prune("b"); err != nil {
			t.Errorf("force-leave of a dead member: %v", err)
		}
		expect.Eventually(t, "b to be forgotten", func() bool { return status(a, "b") == serf.StatusNone && status(c, "b") == serf.StatusNone })
	})
}

// A leave that is as late as the member's join is contradicted, too. A member that restarts while others remove it gets
// into this position.
func TestLeaveAtTheTimeOfTheJoin(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		const at = 50
		hears(a, serfLeave, leaveIntent{LTime: at, Node: "b"})
		expect.Eventually(t, "a to hear that b leaves", func() bool { return status(a, "b") == serf.StatusLeaving })
		hears(b, serfJoin, joinIntent{at, "b"})
		expect.Eventually(t, "b to contradict", func() bool { return status(a, "b") == serf.StatusAlive })
	})
}

// Serf joins again at once when guard gives it a leave of this node with the time of its join. No push/pull is needed.
//
// What we rely on in Serf: which leave a member contradicts, and the leaves that it makes up in a push/pull.
// Why: without our code, a member that is back would be seen as leaving for ever.
func TestSerfContradictsALeaveAtOnce(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", keyA)
		p := open(t, c)
		joinedAt := func() uint64 {
			synctest.Wait()
			var state serfState
			if err := decode(p.memberlistConfig.Delegate.LocalState(false)[1:], &state); err != nil {
				t.Fatal(err)
			}
			return state.StatusLTimes["a"]
		}
		before := joinedAt()
		hears(p, serfLeave, leaveIntent{LTime: before, Node: "a"})
		if after := joinedAt(); after <= before || status(p, "a") != serf.StatusAlive {
			t.Errorf("the node is %s, and has joined at %d, as before at %d", status(p, "a"), after, before)
		}
	})
}

// A member has left and is back. One that has heard only half of that tells another one, which then sees it as leaving. The member
// notices that in the other's list, without any help: the other may be an agent of Consul.
func TestOutdatedListOfLeftMembers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		time.Sleep(2 * announceJoinWindow) // of the fake clock
		unguarded := a.memberlistConfig.Delegate.(*guard).Delegate
		unguarded.MergeRemoteState(message(2, serfState{StatusLTimes: map[string]uint64{"b": 50}, LeftMembers: []string{"b"}}), false)
		if got := status(a, "b"); got != serf.StatusLeaving {
			t.Fatalf("b is seen as %v, so this test shows nothing", got)
		}
		b.memberlistConfig.Delegate.MergeRemoteState(unguarded.LocalState(false), false)
		expect.Eventually(t, "b to be seen as alive", func() bool { return status(a, "b") == serf.StatusAlive })
	})
}

// The leave of an outdated list can be earlier than the member's last join, as late, or later. It can arrive at any moment.
func TestOutdatedListMeetsAJoin(t *testing.T) {
	const joinedAt = 50
	for _, leftAt := range []uint64{joinedAt - 1, joinedAt, joinedAt + 1} {
		for _, order := range []string{
			"meet join list", "meet join gossip list", "meet list join",
			"list meet join", "list join meet", "join meet list",
			"list join loss meet",
		} {
			t.Run(fmt.Sprint(leftAt, " ", order), func(t *testing.T) {
				simulate(t, func(t *testing.T) {
					ca, _ := config("a", keyA)
					cb, _ := config("b", keyA)
					a, b := open(t, ca), open(t, cb)
					b.announcedJoin.Store(true)                                                                     // so the step "join" is its only join intent
					list := serfState{StatusLTimes: map[string]uint64{"b": leftAt - 1}, LeftMembers: []string{"b"}} // Serf adds one
					steps := map[string]func(){
						"meet":   func() { b.pushPull(a.LocalMember()) },
						"join":   func() { hears(b, serfJoin, joinIntent{joinedAt, "b"}) },
						"list":   func() { a.memberlistConfig.Delegate.MergeRemoteState(message(2, list), false) },
						"gossip": func() { time.Sleep(time.Second) },
						"loss": func() {
							for len(b.memberlistConfig.Delegate.GetBroadcasts(0, 1000)) > 0 {
							}
						},
					}
					for step := range strings.FieldsSeq(order) {
						steps[step]()
						synctest.Wait()
					}
					a.pushPull(b.LocalMember())
					expect.Eventually(t, "b to be seen as alive", func() bool { return status(a, "b") == serf.StatusAlive })
				})
			})
		}
	}
}

// Gossip may repeat a member's join after its leave, which is later by one.
func TestRepeatedJoinDoesNotUndoALeave(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		synctest.Wait()
		notify := a.memberlistConfig.Delegate.NotifyMsg
		notify(message(serfLeave, leaveIntent{LTime: 50, Node: "b"}))
		notify(message(serfJoin, joinIntent{50, "b"}))
		notify(message(serfLeave, leaveIntent{LTime: 51, Node: "b"}))
		notify(message(serfJoin, joinIntent{50, "b"}))
		if got := status(a, "b"); got != serf.StatusLeaving {
			t.Errorf("b is %s", got)
		}
	})
}

// A member that was forgotten comes back by its snapshot, and another one has heard meanwhile that it has to go.
func TestForgottenMemberRejoins(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a := open(t, ca)
		hears(a, serfLeave, leaveIntent{LTime: 50, Node: "b"})
		time.Sleep(time.Second) // of the fake clock: a has passed it on
		b := open(t, cb)
		if _, err := b.serf().Memberlist().Join([]string{memberAddr(a.LocalMember())}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // a answers before it merges the list of b
		if got := status(a, "b"); got != serf.StatusLeaving {
			t.Fatalf("b is seen as %v, so this test shows nothing", got)
		}
		expect.Eventually(t, "b to be seen as alive", func() bool { return status(a, "b") == serf.StatusAlive })
	})
}

// A member that says again that it has joined does not take an event for an old one that has not reached it yet.
func TestEventsOfTheFirstMinute(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		ca.Timers.GossipInterval, cb.Timers.GossipInterval = time.Hour, time.Hour // the event is on its way
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		heard := b.Subscribe(eventBuffer)
		defer heard.Close()
		if err := a.UserEvent("deploy", nil); err != nil {
			t.Fatal(err)
		}
		b.reconnectFor(joinUnannounced)
		expect.Eventually(t, "b to hear of the event", func() bool {
			for len(heard.C) > 0 {
				if e, ok := (<-heard.C).(serf.UserEvent); ok && e.Name == "deploy" {
					return true
				}
			}
			return false
		})
	})
}

// slowDials is a network on which a stream takes a while to open.
type slowDials struct {
	Network
	by atomic.Int64 // nanoseconds
}

func (s *slowDials) Dial(ctx context.Context, from *net.TCPAddr, to string, timeout time.Duration) (net.Conn, error) {
	select {
	case <-time.After(time.Duration(s.by.Load())):
		return s.Network.Dial(ctx, from, to, timeout)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// A member that leaves while it still joins does not say afterwards that it has joined. Others would see it as failed. It
// does not wait for an address that never answers.
func TestLeaveDuringAJoin(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		slow := &slowDials{Network: memory}
		cb.Network = slow
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		slow.by.Store(int64(time.Hour))
		go b.reconnectFor(joinUnannounced)
		synctest.Wait()
		begun := time.Now()
		if err := b.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "a to hear of it", func() bool { return status(a, "b") != serf.StatusAlive && status(a, "b") != serf.StatusLeaving })
		if s := status(a, "b"); s != serf.StatusLeft {
			t.Errorf("the member that has left is %s", s)
		}
		if took := time.Since(begun); took > time.Second {
			t.Errorf("it took %s", took)
		}
	})
}

// A member that leaves is seen as left, at whichever moment another one exchanges lists with it.
//
// What we rely on in Serf: a push/pull turns the time of a leave into a join.
// Why: without our code, a member that has left would be seen as failed.
func TestPushPullDuringALeave(t *testing.T) {
	for after := time.Duration(0); after < 500*time.Millisecond; after += 100 * time.Millisecond {
		t.Run("after "+after.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				ca, _ := config("a", keyA)
				cb, _ := config("b", keyA)
				cb.Timers.GossipInterval = 200 * time.Millisecond
				a, b := open(t, ca), open(t, cb)
				join(t, b, a)
				time.Sleep(2 * announceJoinWindow) // of the fake clock
				left := make(chan error, 1)
				go func() { left <- b.Leave(t.Context()) }()
				synctest.Wait()
				time.Sleep(after)
				a.reconnectFor(listsDiffer)
				if err := <-left; err != nil {
					t.Fatal(err)
				}
				expect.Eventually(t, "a to lose b", func() bool { return !a.isAlive("b") })
				synctest.Wait()
				if s := status(a, "b"); s != serf.StatusLeft {
					t.Errorf("the member that has left is %s", s)
				}
			})
		})
	}
}

// If Serf forgets a live member, the pool adds it again.
func TestForgottenMemberComesBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, logged := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		// Serf ignores a leave whose Lamport time is not above that of the member's join.
		hears(a, serfJoin, struct {
			LTime uint64
			Node  string
		}{100, "nobody"})
		if err := a.serf().RemoveFailedNodePrune("b"); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "it to be forgotten", func() bool { return strings.Contains(logged.String(), "EventMemberReap (forced): b") })
		expect.Eventually(t, "it to be back", func() bool { return status(a, "b") == serf.StatusAlive })
	})
}

// A message with an impossible Lamport time does not keep later events from arriving.
func TestForgedLamportTimes(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, logged := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		sub := a.Subscribe(64)
		defer sub.Close()
		type at struct{ LTime uint64 }
		for _, kind := range []byte{serfLeave, serfJoin, serfUserEvent, serfQuery} {
			hears(a, kind, at{math.MaxUint64})
			// Serf ignores unknown fields, whatever they contain, and reads arrays.
			hears(a, kind, map[string]any{"LTime": uint64(1 << 62), "Prune": "?"})
			a.inject(append([]byte{msgUser}, array(kind, struct {
				LTime uint64
				Name  string
			}{1 << 62, "x"})...))
		}
		for _, state := range []any{
			map[string]any{"LTime": uint64(math.MaxUint64)},
			map[string]any{"EventLTime": uint64(math.MaxUint64)},
			map[string]any{"QueryLTime": uint64(math.MaxUint64)},
			map[string]any{"StatusLTimes": map[string]uint64{"b": math.MaxUint64}},
			map[string]any{"Events": []any{nil, at{math.MaxUint64}}},
		} {
			a.memberlistConfig.Delegate.MergeRemoteState(message(2, state), false)
		}
		a.memberlistConfig.Delegate.MergeRemoteState(array(2, struct {
			LTime        uint64
			StatusLTimes map[string]uint64
			LeftMembers  []string
			EventLTime   uint64
		}{1, map[string]uint64{}, nil, 1 << 62}), false)
		expect.Eventually(t, "the lies to be heard", func() bool {
			return strings.Contains(logged.String(), "has a Lamport time that no cluster can have reached")
		})
		if err := b.UserEvent("after", nil); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "an event to arrive", func() bool {
			select {
			case ev := <-sub.C:
				e, ok := ev.(serf.UserEvent)
				return ok && e.Name == "after"
			default:
				return false
			}
		})
		for _, clock := range []string{"member_time", "event_time", "query_time"} {
			if now := a.Stats()[clock]; len(now) > 3 {
				t.Errorf("%s is %s", clock, now)
			}
		}
	})
}

func TestPlausible(t *testing.T) {
	now := uint64(time.Now().UnixMilli())
	for at, want := range map[uint64]bool{0: true, 1 << 36: true, now - 1: true, now + 1e9: false, math.MaxUint64: false} {
		if plausibleLamportTime(at) != want {
			t.Errorf("%d: %v", at, !want)
		}
	}
}

// Old messages that are sent again under the same key do not change what a returning
// member believes.
func TestReplay(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		if err := b.UserEvent("once", []byte("x")); err != nil {
			t.Fatal(err)
		}
		old := b.LocalMember()
		expect.Eventually(t, "the event to be there", func() bool { return a.Stats()["event_time"] == "2" })
		left, err := strconv.ParseUint(a.Stats()["member_time"], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		b.Shutdown()
		expect.Eventually(t, "b to leave", func() bool { return status(a, "b") == serf.StatusLeft })
		sub := a.Subscribe(64)
		defer sub.Close()
		b = open(t, cb)
		join(t, b, a)
		// Serf marks a member as alive before it sends the event.
		if ev, ok := (<-sub.C).(serf.MemberEvent); !ok || ev.Type != serf.EventMemberJoin {
			t.Fatalf("b has joined, and a's first news is %v", ev)
		}

		hears(a, serfLeave, leaveIntent{LTime: left, Node: "b"})
		hears(a, serfUserEvent, struct {
			LTime   uint64
			Name    string
			Payload []byte
		}{1, "once", []byte("x")})
		a.inject(message(msgDead, struct {
			Incarnation uint32
			Node, From  string
		}{1, "b", "b"}))
		a.inject(seenOnce(old))
		if err := b.UserEvent("last", nil); err != nil {
			t.Fatal(err)
		}
		for ev := range sub.C {
			if e, ok := ev.(serf.UserEvent); ok && e.Name == "last" {
				break
			}
			t.Errorf("a has news: %v", ev)
		}
		if s := status(a, "b"); s != serf.StatusAlive {
			t.Errorf("b is %s", s)
		}
	})
}

// seenOnce is what a member said when it first came.
func seenOnce(m Member) []byte {
	return message(msgAlive, struct {
		Incarnation uint32
		Node        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Vsn         []uint8
	}{1, m.Name, m.Addr, m.Port, encodeTags(m.Tags), versions(m)})
}

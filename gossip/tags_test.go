package gossip

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// An agent sets its tags before it answers anything, and it may have rejoined its cluster by then. It
// does not wait until the other members have heard of the tags.
func TestTagsDoNotWaitForTheNews(t *testing.T) {
	t.Parallel()
	own := localAddress{EventDelegate: ignoreEvents{}, name: "a"}
	heard := make(chan struct{})
	defer close(heard)
	if !own.write(func() {
		own.NotifyUpdate(&memberlist.Node{Name: "a"})
		<-heard
	}) {
		t.Error("the tags are not in effect")
	}
}

type ignoreEvents struct{ memberlist.EventDelegate }

func (ignoreEvents) NotifyUpdate(*memberlist.Node) {}

// New tags are in force on this node even if it cannot send the news. memberlist reports them to its event delegate before it waits.
//
// What we rely on in memberlist: it calls NotifyUpdate for new tags before it waits for the broadcast.
// Why: Serf reads the address of this node without memberlist's lock.
func TestTagsAreSetBeforeTheNewsIsSent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pools := []*Pool{openQuiet(t, "quiet"), openQuiet(t, "other")}
		join(t, pools[0], pools[1])
		tags := pools[0].LocalMember().Tags
		tags["new"] = "1"
		begun := time.Now()
		if err := pools[0].SetTags(tags); err != nil {
			t.Error(err)
		}
		if waited := time.Since(begun); waited > 0 { // the simulated clock goes on only if SetTags waits for a timer
			t.Errorf("SetTags has waited for %s", waited)
		}
		if now := pools[0].LocalMember().Tags["new"]; now != "1" {
			t.Errorf("the new tag is %q", now)
		}
	})
}

// droppingDelegate makes memberlist ignore the next updates of the node "quiet". A refutation during an update has the same effect,
// but a test cannot choose its moment.
type droppingDelegate struct {
	memberlist.AliveDelegate
	drops atomic.Int64
}

func (d *droppingDelegate) NotifyAlive(n *memberlist.Node) error {
	if n.Name == "quiet" && d.drops.Add(-1) >= 0 {
		return errors.New("dropped")
	}
	return d.AliveDelegate.NotifyAlive(n)
}

// memberlist sends no event for an update that it ignores, or that changes nothing. SetTags does not wait for one.
func TestTagsWithoutAnEvent(t *testing.T) {
	for name, row := range map[string]struct {
		alone     bool
		drops     int64
		set, want string
	}{
		"unchanged":              {false, 0, "old", "old"},
		"ignored twice":          {false, 2, "new", "new"},
		"ignored, with no peers": {true, 1, "new", "new"},
		"always ignored":         {false, tagAttempts, "new", "old"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				p := openQuiet(t, "quiet")
				delegate := &droppingDelegate{AliveDelegate: p.moves.AliveDelegate}
				p.moves.AliveDelegate = delegate
				if !row.alone {
					join(t, p, openQuiet(t, "other"))
				}
				synctest.Wait()
				set := func(value string) error {
					tags := maps.Clone(p.LocalMember().Tags)
					tags["tag"] = value
					return p.SetTags(tags)
				}
				if err := set("old"); err != nil {
					t.Fatal(err)
				}
				delegate.drops.Store(row.drops)
				begun := time.Now()
				err := set(row.set)
				if got := p.LocalMember().Tags["tag"]; got != row.want || (err == nil) != (got == row.set) {
					t.Errorf("the tag is %q, want %q; error: %v", got, row.want, err)
				}
				for range 50 { // Serf encodes tags in a random order, so only some of these updates change nothing
					if err := set(row.want); err != nil {
						t.Fatal(err)
					}
				}
				if waited := time.Since(begun); waited > time.Millisecond {
					t.Errorf("SetTags has waited for %s of simulated time", waited)
				}
			})
		})
	}
}

// A member passes on the new tags of two others whose announcements have the same length.
func TestSimultaneousTagChangesArePassedOn(t *testing.T) {
	t.Parallel()
	t.Run("different lengths", func(t *testing.T) { simulate(t, func(t *testing.T) { passOnTagChanges(t, "a", "bb") }) })
	t.Run("equal lengths", func(t *testing.T) { simulate(t, func(t *testing.T) { passOnTagChanges(t, "a", "b") }) })
}

func passOnTagChanges(t *testing.T, first, second string) {
	network := newSimulated()
	c, _ := config("relay", nil)
	c.Network, c.Timers = network, Timers{GossipInterval: time.Second, ProbeInterval: time.Hour, RetransmitMult: 10}
	open(t, c)
	announce := func(at int, name string, incarnation uint32) aliveMsg {
		return announcementAt(at, name, incarnation, map[string]string{"role": "node", "dc": "dc1", "id": name, "tag": fmt.Sprint(incarnation)})
	}
	var passedOn sync.Map // the names whose last announcement the relay has sent
	const last = 3
	listen := func(at netip.AddrPort) PacketSocket {
		socket, err := network.ListenPacket(at)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { socket.Close() })
		go func() {
			for packet := make([]byte, 1<<16); ; {
				n, _, err := socket.ReadFromUDPAddrPort(packet)
				if err != nil {
					return
				}
				everyMessage(packet[:n], func(kind byte, body []byte) bool {
					var alive aliveMsg
					if kind == msgAlive && decode(body, &alive) == nil && alive.Incarnation == last {
						passedOn.Store(alive.Node, true)
					}
					return true
				})
			}
		}()
		return socket
	}
	sender := listen(simulatedAddr(1))
	listen(simulatedAddr(2))
	send := func(alive aliveMsg) {
		sender.WriteToUDPAddrPort(message(msgAlive, alive), c.Bind)
		synctest.Wait()
	}
	send(announce(1, first, 1))
	send(announce(2, second, 1))
	time.Sleep(time.Minute) // the relay passes this news on, until none is left

	send(announce(1, first, 2))
	time.Sleep(c.Timers.GossipInterval * 5 / 2) // between two rounds; the relay has sent this announcement, and still has it in its queue
	send(announce(1, first, last))
	send(announce(2, second, last))
	time.Sleep(10 * c.Timers.GossipInterval)
	for _, name := range []string{first, second} {
		if _, ok := passedOn.Load(name); !ok {
			t.Errorf("the relay has never sent the new tags of %s, want those of both members", name)
		}
	}
}

// openQuiet opens a pool that sends no news.
func openQuiet(t *testing.T, name string) *Pool {
	c, _ := config(name, nil)
	c.Timers.GossipInterval, c.Timers.ProbeInterval = time.Hour, time.Hour
	return open(t, c)
}

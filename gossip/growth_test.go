package gossip

import (
	"fmt"
	"io"
	"math"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// usualVersions are the protocol versions that members announce.
var usualVersions = []uint8{
	memberlist.ProtocolVersionMin, memberlist.ProtocolVersionMax, memberlist.ProtocolVersion2Compatible,
	serf.ProtocolVersionMin, serf.ProtocolVersionMax, serfVersion,
}

// announcementAt returns the message with which a member announces itself at simulatedAddr(i).
func announcementAt(i int, name string, incarnation uint32, tags map[string]string) aliveMsg {
	return aliveMsg{incarnation, name, simulatedAddr(i).Addr().AsSlice(), simulatedAddr(i).Port(), encodeTags(tags), usualVersions}
}

// listOfMembers returns a push/pull message that has the announced members.
func listOfMembers(all []aliveMsg) []byte {
	list := message(msgPushPull, pushHeader{Nodes: len(all)})
	for _, a := range all {
		list = append(list, encoded(pushState{Name: a.Node, Addr: a.Addr, Port: a.Port, Meta: a.Meta, Incarnation: a.Incarnation, Vsn: a.Vsn})...)
	}
	return list
}

// learnSilently gives a pool the result of listOfMembers, and keeps it from passing the news on. That forms a large pool without gossip.
func learnSilently(p *Pool, list []byte) {
	near, far := net.Pipe()
	defer near.Close()
	p.link.streams <- far
	near.Write(list)
	io.Copy(io.Discard, near) // memberlist closes the stream when it has merged the list
	queue := newsQueue(p.serf().Memberlist())
	queue.Reset()
	queue.QueueBroadcast(placeholder{})
}

// allocatedByNews returns the bytes that one member of a pool allocates for each kind of news about another member.
func allocatedByNews(t *testing.T, size int) map[string]int {
	network := newSimulated()
	sender, err := network.ListenPacket(simulatedAddr(1))
	if err != nil {
		t.Fatal(err)
	}
	p := network.member(t, 0)
	defer time.Sleep(time.Minute) // memberlist leaves suspicions behind
	defer p.Shutdown()
	alive := func(at int, name, id string, incarnation uint32) aliveMsg {
		return announcementAt(at, name, incarnation, map[string]string{"role": "node", "dc": "dc1", "id": id, "version": fmt.Sprint(incarnation)})
	}
	var others []aliveMsg
	for i := 1; i < size; i++ {
		others = append(others, alive(i, fmt.Sprint("old-", i), fmt.Sprint("old-", i), 1))
	}
	learnSilently(p, listOfMembers(others))
	synctest.Wait()

	toSerf := func(kind byte, body any) []byte { return append([]byte{msgUser}, message(kind, body)...) }
	type fromMember struct {
		Incarnation uint32
		Node, From  string
	}
	least := map[string]int{} // of several members, because a map grows now and then, and only some leaves are verified
	for i := range 5 {
		name, at, ltime := fmt.Sprint("new-", i), size+3*i, uint64(10*i)
		for _, news := range []struct {
			what    string
			packet  []byte
			isAlive bool // afterwards
		}{
			{"joins", message(msgAlive, alive(at, name, name, 1)), true},
			{"is announced again", message(msgAlive, alive(at, name, name, 1)), true},
			{"says that it has joined", toSerf(serfJoin, leaveIntent{LTime: ltime + 1, Node: name}), true},
			{"changes a tag", message(msgAlive, alive(at, name, name, 2)), true},
			{"sends an event", toSerf(serfUserEvent, map[string]any{"LTime": ltime, "Name": name}), true},
			{"sends a query", toSerf(serfQuery, map[string]any{"LTime": ltime, "Name": name}), true},
			{"has a clone", message(msgAlive, alive(at+1, "clone", name, 1)), true},
			{"is suspected", message(msgSuspect, fromMember{2, name, "old-1"}), true},
			{"fails", message(msgDead, fromMember{2, name, "old-1"}), false},
			{"returns at another address", message(msgAlive, alive(at+2, name, name, 3)), true},
			{"begins to leave", toSerf(serfLeave, leaveIntent{LTime: ltime + 2, Node: name}), true},
			{"leaves", message(msgDead, fromMember{3, name, name}), false},
			{"is pruned", toSerf(serfLeave, leaveIntent{LTime: ltime + 3, Node: name, Prune: true}), false},
			{"returns with another name", message(msgAlive, alive(at, "re"+name, name, 1)), true},
		} {
			time.Sleep(time.Microsecond) // memberlist reserves the name of a failed member for a nanosecond
			allocated := expect.Allocated(t, func() {
				sender.WriteToUDPAddrPort(news.packet, simulatedAddr(0))
				synctest.Wait()
			})
			if i == 0 {
				least[news.what] = math.MaxInt
			}
			least[news.what] = min(least[news.what], allocated)
			want := size + i
			if news.isAlive {
				want++
			}
			if p.NumAlive() != want {
				t.Fatalf("a member %s: %d are alive, want %d", news.what, p.NumAlive(), want)
			}
		}
	}
	return least
}

// All members get each piece of news, so its cost must not grow with the pool. The test is not parallel, because it counts the
// allocations of the process.
func TestNewsCostsTheSameInALargePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const few, many = 100, 2000
		small, large := allocatedByNews(t, few), allocatedByNews(t, many)
		for what, bytes := range large {
			if bytes > small[what]+4*many { // half of a list of pointers
				t.Errorf("a member %s: %d bytes with %d members, and %d with %d", what, small[what], few, bytes, many)
			}
		}
	})
}

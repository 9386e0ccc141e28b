package gossip

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

func callsFromTag(m Member) (addrs []netip.Addr) {
	for text := range strings.FieldsSeq(m.Tags["from"]) {
		addrs = append(addrs, netip.MustParseAddr(text))
	}
	return addrs
}

// indexed opens a pool that is alone. The tests play memberlist's part. It has a snapshot, which drops events.
func indexed(t *testing.T) *Pool {
	c, _ := config("self", nil)
	c.Log, c.Timers, c.CallsFrom = nil, Timers{}, callsFromTag
	c.SnapshotPath, c.ReconnectTimeout = filepath.Join(t.TempDir(), "snapshot"), time.Minute
	return open(t, c)
}

var fewNames = []string{"a", "A", "b", "c", "d"}

const fewAddrs = 3

// changeAtRandom does one of the things by which Serf's list changes.
func changeAtRandom(p *Pool, r *rand.Rand, now uint64) {
	name, anAddr := fewNames[r.IntN(len(fewNames))], func() netip.Addr { return simulatedAddr(r.IntN(fewAddrs)).Addr() }
	tags := map[string]string{"role": []string{"node", "consul"}[r.IntN(2)], "from": fmt.Sprint(anAddr(), anAddr()), "id": fewNames[r.IntN(2)]}
	node := &memberlist.Node{Name: name, Addr: anAddr().AsSlice(), Port: 8301, Meta: encodeTags(tags)}
	ltime := now - r.Uint64N(min(now, 20)) // some intents are too old to count
	switch r.IntN(8) {
	case 0, 1:
		p.memberlistConfig.Events.NotifyJoin(node)
	case 2:
		p.memberlistConfig.Events.NotifyUpdate(node)
	case 3:
		p.memberlistConfig.Events.NotifyLeave(node)
	case 4:
		p.memberlistConfig.Delegate.NotifyMsg(message(serfLeave, leaveIntent{LTime: ltime, Node: name}))
	case 5:
		p.memberlistConfig.Delegate.NotifyMsg(message(serfJoin, leaveIntent{LTime: ltime, Node: name}))
	case 6:
		const serfPushPull = 2
		left := fewNames[r.IntN(len(fewNames))]
		state := serfState{StatusLTimes: map[string]uint64{name: ltime, left: ltime}, LeftMembers: []string{left}}
		p.memberlistConfig.Delegate.MergeRemoteState(message(serfPushPull, state), false)
	case 7:
		p.memberlistConfig.Delegate.NotifyMsg(message(serfLeave, leaveIntent{LTime: ltime, Node: "d", Prune: true}))
	}
}

// compareWithSerf asks all questions in random order, because one can make the index read Serf's list for the others.
func compareWithSerf(t *testing.T, p *Pool, r *rand.Rand) {
	t.Helper()
	all := p.serf().Members()
	where := func(matches func(Member) bool) []Member {
		return slices.DeleteFunc(slices.Clone(all), func(m Member) bool { return !matches(m) })
	}
	var questions []func()
	ask := func(what any, lookUp func() []Member, matches func(Member) bool) {
		questions = append(questions, func() {
			byName := func(a, b Member) int { return strings.Compare(a.Name, b.Name) }
			got, want := slices.SortedFunc(slices.Values(lookUp()), byName), slices.SortedFunc(slices.Values(where(matches)), byName)
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("%v: the index has %v, Serf has %v", what, got, want)
			}
		})
	}
	ask("servers", p.ServerMembers, isServer)
	for _, name := range append(fewNames, "self") {
		ask(name, func() []Member { return p.MembersNamed(name) }, func(m Member) bool { return strings.EqualFold(m.Name, name) })
		ask("ID "+name, func() []Member { return p.index.membersWithID(name) }, func(m Member) bool { return m.Tags["id"] == name })
	}
	for i := range fewAddrs {
		addr := simulatedAddr(i).Addr()
		ask(addr, func() []Member { return p.MembersAt(addr) }, func(m Member) bool { return addrPort(&m).Addr() == addr })
		ask(addr, func() []Member { return p.MembersCallingFrom(addr) }, func(m Member) bool { return slices.Contains(callsFromTag(m), addr) })
	}
	for status := range serf.StatusFailed + 1 {
		questions = append(questions, func() {
			if got, want := p.CountMembers(status), len(where(func(m Member) bool { return m.Status == status })); got != want {
				t.Fatalf("%d members are %s, Serf has %d", got, status, want)
			}
		})
	}
	for _, i := range r.Perm(len(questions)) {
		questions[i]()
	}
}

// What we rely on in Serf: it sends each member event to Config.EventCh under the lock of its list, and only intents change a status
// without an event.
// Why: it can only copy its whole list, and drops events behind that channel.
func TestIndexEqualsSerf(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p, r := indexed(t), rand.New(rand.NewPCG(1, 2))
		for now := uint64(1); now < 2000; now++ {
			changeAtRandom(p, r, now)
			switch r.IntN(100) {
			case 0:
				time.Sleep(2 * time.Minute) // failed members are reaped
			case 1:
				go p.ForceLeave("c") // it waits until others have heard of it
			}
			synctest.Wait() // Serf prunes in a goroutine
			if r.IntN(3) == 0 {
				compareWithSerf(t, p, r)
			}
		}
		go p.Leave(t.Context())
		for range 12 {
			synctest.Wait()
			compareWithSerf(t, p, r)
			time.Sleep(time.Second)
		}
	})
}

func TestIndexEqualsSerfAfterConcurrentChanges(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p := indexed(t)
		var now atomic.Uint64
		for round := range uint64(100) {
			var changes sync.WaitGroup
			for i := range uint64(4) {
				changes.Go(func() {
					r := rand.New(rand.NewPCG(round, i))
					for range 5 {
						changeAtRandom(p, r, now.Add(1))
						p.CountMembers(serf.StatusLeaving)
					}
				})
			}
			changes.Wait()
			synctest.Wait()
			compareWithSerf(t, p, rand.New(rand.NewPCG(round, 0)))
		}
	})
}

// The index has each change when Serf returns from it. Only a question about a member that has begun to leave copies the list.
func TestIndexIsCurrentWithoutCopies(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p, copies := indexed(t), 0
		p.index.list = func() []Member { copies++; return p.Members() }
		const n = 5000
		for i := range n {
			name, addr := fmt.Sprint("node-", i), simulatedAddr(i).Addr()
			p.memberlistConfig.Events.NotifyJoin(&memberlist.Node{Name: name, Addr: addr.AsSlice()})
			if len(p.MembersNamed(name)) != 1 || len(p.MembersAt(addr)) != 1 || p.NumAlive() != i+2 {
				t.Fatalf("the index lacks %s", name)
			}
		}
		for range 10 { // gossip repeats an intent
			p.memberlistConfig.Delegate.NotifyMsg(message(serfLeave, leaveIntent{LTime: 1, Node: "node-1"}))
			p.ServerMembers()
			p.MembersNamed("node-2")
			p.NumAlive()
		}
		if copies != 0 {
			t.Errorf("%d copies for questions about other members", copies)
		}
		for range 10 {
			p.memberlistConfig.Delegate.NotifyMsg(message(serfLeave, leaveIntent{LTime: 1, Node: "node-1"}))
			if status := p.MembersNamed("node-1")[0].Status; status != serf.StatusLeaving || copies != 1 {
				t.Fatalf("it is %s after %d copies", status, copies)
			}
		}
	})
}

// Members come and go for months. The index must not grow with their names, IDs and addresses.
func TestIndexForgetsReapedMembers(t *testing.T) {
	x := newMemberIndex(nil, callsFromTag)
	tags := map[string]string{"id": "id-a", "role": "consul", "from": "192.0.2.1"}
	members := []Member{{Name: "A", Addr: simulatedAddr(0).Addr().AsSlice(), Tags: tags, Status: serf.StatusAlive}}
	x.apply(serf.MemberEvent{Type: serf.EventMemberJoin, Members: members})
	done := x.expectLeave("A")
	done()
	x.apply(serf.MemberEvent{Type: serf.EventMemberReap, Members: members})
	for field, size := range map[string]int{
		"byName": len(x.byName), "byID": len(x.byID), "byAddr": len(x.byAddr), "byCaller": len(x.byCaller),
		"servers": len(x.servers), "stale": len(x.stale), "expectedLeaves": len(x.expectedLeaves),
	} {
		if size != 0 {
			t.Errorf("%s still has %d keys", field, size)
		}
	}
}

// If two calls make the same member leave, the index expects the leave until both have returned.
func TestIndexCountsExpectedLeaves(t *testing.T) {
	x, member := newMemberIndex(nil, nil), &entry{Member: Member{Name: "a", Status: serf.StatusAlive}}
	firstDone, secondDone := x.expectLeave("a"), x.expectLeave("a")
	firstDone()
	if !x.isAboutToLeave(member) {
		t.Error("the leave is not expected while the second call runs")
	}
	secondDone()
	if x.isAboutToLeave(member) {
		t.Error("the leave is still expected after both calls")
	}
}

// Events can arrive after Serf's list was copied. The older copy must not undo them.
func TestIndexRefreshKeepsNewerEvents(t *testing.T) {
	copied := []Member{{Name: "leaves", Status: serf.StatusLeaving}, {Name: "fails", Status: serf.StatusAlive},
		{Name: "returns", Status: serf.StatusFailed}, {Name: "reaped", Status: serf.StatusLeaving}}
	x := newMemberIndex(nil, nil)
	apply := func(event serf.EventType, name string, status serf.MemberStatus) {
		x.apply(serf.MemberEvent{Type: event, Members: []Member{{Name: name, Status: status}}})
	}
	for _, m := range copied {
		apply(serf.EventMemberJoin, m.Name, serf.StatusAlive)
		x.markStaleAfterIntents(serf.StatusAlive, m.Name)
	}
	x.list = func() []Member {
		apply(serf.EventMemberFailed, "fails", serf.StatusFailed)
		apply(serf.EventMemberReap, "reaped", serf.StatusLeft)
		apply(serf.EventMemberJoin, "returns", serf.StatusAlive)
		x.markStaleAfterIntents(serf.StatusAlive, "returns")
		return copied
	}
	x.refresh()
	for name, want := range map[string]serf.MemberStatus{"leaves": serf.StatusLeaving, "fails": serf.StatusFailed, "returns": serf.StatusAlive} {
		if got := x.find(name).Status; got != want {
			t.Errorf("the member that %s is %s, want %s", name, got, want)
		}
	}
	if x.find("reaped") != nil {
		t.Error("the reaped member is back")
	}
}

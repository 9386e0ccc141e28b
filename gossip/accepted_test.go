package gossip

import (
	"net"
	"strconv"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/loglimit"
)

// tagsDecoder stands in for Serf's delegate. The tags of a node are only its ID.
type tagsDecoder struct {
	rules *mergeRules
	asked int // members that the rules looked at
}

func (d *tagsDecoder) NotifyAlive(n *memberlist.Node) error {
	return d.NotifyMerge([]*memberlist.Node{n})
}

func (d *tagsDecoder) NotifyMerge(nodes []*memberlist.Node) error {
	var members []*serf.Member
	for _, n := range nodes {
		d.asked++
		members = append(members, memberWithID(n.Name, string(n.Meta), n.Addr))
	}
	return d.rules.NotifyMerge(members)
}

func memberWithID(name, id string, addr net.IP) *serf.Member {
	return &serf.Member{Name: name, Addr: addr, Port: 8301, Status: serf.StatusAlive, Tags: map[string]string{"role": "node", "dc": "dc1", "id": id}}
}

// rulesFor returns the rules of a node in dc1. Its name is also its ID. known may be nil.
func rulesFor(kind Kind, self string, known func() []serf.Member) *mergeRules {
	if known == nil {
		known = func() []serf.Member { return nil }
	}
	return &mergeRules{
		kind: kind, dc: "dc1", id: self, name: self, log: hclog.NewNullLogger(), limit: new(loglimit.Limiter), troubles: newTroubles(),
		joining: func() bool { return false }, known: known,
	}
}

func TestAcceptedMembersAreNotCheckedAgain(t *testing.T) {
	var known []serf.Member
	rules := rulesFor(LAN, "me", func() []serf.Member { return known })
	serfs := &tagsDecoder{rules: rules}
	a := &rules.accepted
	a.alive, a.merge = serfs, serfs
	x := &memberlist.Node{Name: "x", Addr: net.IPv4(10, 0, 0, 1).To4(), Port: 8301, Meta: []byte("first")}
	y := &memberlist.Node{Name: "y", Addr: net.IPv4(10, 0, 0, 2).To4(), Port: 8301, Meta: []byte("second")}
	news := func(want int, err error) {
		t.Helper()
		if err != nil || serfs.asked != want {
			t.Fatalf("the rules looked at %d members, want %d: %v", serfs.asked, want, err)
		}
	}
	news(1, a.NotifyAlive(x))
	news(1, a.NotifyAlive(x))
	news(2, a.NotifyMerge([]*memberlist.Node{x, y}))
	news(3, a.NotifyMerge([]*memberlist.Node{x, y})) // y is not a member yet
	news(4, a.NotifyAlive(y))
	news(4, a.NotifyMerge([]*memberlist.Node{x, y}))
	moved := *x
	moved.Port++
	news(5, a.NotifyAlive(&moved))

	// x is gone, and y has its ID now. x must not come back.
	thief := *y
	thief.Meta = x.Meta
	news(6, a.NotifyAlive(&thief))
	known = []serf.Member{*memberWithID("y", "first", y.Addr)}
	if err := a.NotifyAlive(&moved); err == nil {
		t.Error("two members have one ID")
	}
}

// There is room for only so many IDs. When the list is made anew, a member that has failed does not get
// back the ID that another one has now.
func TestManyIDsDoNotGiveOneBack(t *testing.T) {
	y, x := *memberWithID("y", "shared", net.IPv4(10, 0, 0, 2)), *memberWithID("x", "shared", net.IPv4(10, 0, 0, 1))
	x.Status = serf.StatusFailed
	rules := rulesFor(LAN, "me", func() []serf.Member { return []serf.Member{y, x} })
	for i := range maxOwners + 1 {
		if err := rules.NotifyMerge([]*serf.Member{memberWithID("z", strconv.Itoa(i), net.IPv4(10, 0, 0, 3))}); err != nil {
			t.Fatal(err)
		}
	}
	x.Status = serf.StatusAlive
	if err := rules.NotifyMerge([]*serf.Member{&x}); err == nil {
		t.Error("two members have one ID")
	}
}

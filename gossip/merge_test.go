package gossip

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/limit/loglimit"
)

// rulesFor returns the rules of a node in dc1 that knows no members. Its name is also its ID.
func rulesFor(kind Kind, self string) *mergeRules {
	return &mergeRules{
		kind: kind, dc: "dc1", id: self, name: self, log: hclog.NewNullLogger(), limit: new(loglimit.Limiter), faults: new(faultTable),
		joining: func() bool { return false }, membersWithID: func(string) []serf.Member { return nil },
	}
}

func nodeWithID(name string, at int, id string) *memberlist.Node {
	a := announcementAt(at, name, 1, map[string]string{"role": "node", "dc": "dc1", "id": id})
	return &memberlist.Node{Name: name, Addr: a.Addr, Port: a.Port, Meta: a.Meta}
}

func TestAcceptedMembersAreNotCheckedAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		p, checked := indexed(t), 0
		p.serfSettings.Merge.(*mergeRules).membersWithID = func(string) []serf.Member { checked++; return nil }
		news := func(want int, err error) {
			t.Helper()
			if err != nil || checked != want {
				t.Fatalf("the rules looked at %d members, want %d: %v", checked, want, err)
			}
		}
		c, x, y := p.memberlistConfig, nodeWithID("x", 1, "first"), nodeWithID("y", 2, "second")
		news(1, c.Alive.NotifyAlive(x))
		c.Events.NotifyJoin(x)
		news(1, c.Alive.NotifyAlive(x))
		news(2, c.Merge.NotifyMerge([]*memberlist.Node{x, y}))
		news(3, c.Merge.NotifyMerge([]*memberlist.Node{x, y})) // y is not a member yet
		c.Events.NotifyJoin(y)
		news(3, c.Merge.NotifyMerge([]*memberlist.Node{x, y}))
		news(4, c.Alive.NotifyAlive(nodeWithID("x", 3, "first")))
		news(5, c.Alive.NotifyAlive(nodeWithID("x", 1, "third")))
	})
}

func TestAMemberDoesNotGetBackAnIDThatIsTaken(t *testing.T) {
	simulate(t, func(t *testing.T) {
		x, y := nodeWithID("x", 1, "shared"), nodeWithID("y", 2, "shared")
		for how, giveUpID := range map[string]func(memberlist.EventDelegate){
			"has failed":     func(d memberlist.EventDelegate) { d.NotifyLeave(x) },
			"has another ID": func(d memberlist.EventDelegate) { d.NotifyUpdate(nodeWithID("x", 1, "other")) },
		} {
			c := indexed(t).memberlistConfig
			c.Events.NotifyJoin(x)
			if c.Alive.NotifyAlive(y) == nil {
				t.Fatal("two members have one ID")
			}
			giveUpID(c.Events)
			if err := c.Alive.NotifyAlive(y); err != nil {
				t.Fatalf("x %s: %v", how, err)
			}
			c.Events.NotifyJoin(y)
			if c.Alive.NotifyAlive(x) == nil {
				t.Errorf("x %s, and returns with the ID of y", how)
			}
		}
	})
}

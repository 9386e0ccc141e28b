package gossip

import (
	"testing"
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
	if err := own.write(func() error {
		own.NotifyUpdate(&memberlist.Node{Name: "a"})
		<-heard
		return nil
	}); err != nil {
		t.Error(err)
	}
}

type ignoreEvents struct{ memberlist.EventDelegate }

func (ignoreEvents) NotifyUpdate(*memberlist.Node) {}

// New tags are in force on this node even if it cannot send the news. memberlist reports them to its event delegate before it waits.
func TestTagsAreSetBeforeTheNewsIsSent(t *testing.T) {
	simulate(t, func(t *testing.T) {
		pools := make([]*Pool, 2)
		for i, name := range []string{"quiet", "other"} {
			c, _ := config(name, nil)
			c.Timers.GossipInterval, c.Timers.ProbeInterval = time.Hour, time.Hour // it sends no news
			pools[i] = open(t, c)
		}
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

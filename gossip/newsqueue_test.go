package gossip

import (
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// newsAbout is a broadcast like those of memberlist: it replaces an earlier one about the same member.
type newsAbout string

func (n newsAbout) Name() string                        { return string(n) }
func (n newsAbout) Message() []byte                     { return []byte(n) }
func (newsAbout) Invalidates(memberlist.Broadcast) bool { return false }
func (newsAbout) Finished()                             {}

// Of two messages of equal length, memberlist's queue can lose one, unless it has a placeholder.
//
// What we rely on in memberlist: its queue is in the field broadcasts, and keeps a message that fits into no packet.
// Why: the queue reuses the numbers of its messages after it was empty for a moment (hashicorp/memberlist#324).
func TestMemberlistLosesAMessage(t *testing.T) {
	t.Parallel()
	sentOfTwo := func(first ...memberlist.Broadcast) int {
		queue := &memberlist.TransmitLimitedQueue{RetransmitMult: 10, NumNodes: func() int { return 3 }}
		for _, b := range append(first, newsAbout("a")) {
			queue.QueueBroadcast(b)
		}
		queue.GetBroadcasts(partHeader, packetBudget)
		queue.QueueBroadcast(newsAbout("a"))
		queue.QueueBroadcast(newsAbout("b"))
		return len(queue.GetBroadcasts(partHeader, packetBudget))
	}
	if sentOfTwo() == 2 {
		t.Error("memberlist sends both messages, so it is fixed: remove newsqueue.go, and let memberlist measure its queue")
	}
	if sent := sentOfTwo(placeholder{}); sent != 2 {
		t.Errorf("with the placeholder, memberlist sends %d messages, want 2", sent)
	}
}

// The placeholder stays in the queue of a running pool, and does not count as news.
func TestPlaceholderIsNoNews(t *testing.T) {
	simulate(t, func(t *testing.T) {
		c, _ := config("a", nil)
		other, _ := config("b", nil)
		p := open(t, c)
		if got := p.queuedNews(); got != 1 {
			t.Errorf("a new pool has %d messages to pass on, want its own announcement", got)
		}
		join(t, p, open(t, other))
		time.Sleep(10 * time.Second) // of the simulated clock
		if news, all := p.queuedNews(), newsQueue(p.serf().Memberlist()).NumQueued(); news != 0 || all != 1 {
			t.Errorf("a quiet pool has %d messages to pass on and %d in its queue, want 0 and 1", news, all)
		}
	})
}

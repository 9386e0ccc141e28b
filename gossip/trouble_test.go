package gossip

import (
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// A member was shut out, and the pool has forgotten it. Its troubles still have its name.
func TestTroubleKeepsItsName(t *testing.T) {
	list, peer := newTroubles(), netip.MustParseAddr("10.0.0.5")
	list.record(Trouble{Peer: peer, Name: "web", Reason: "it has another key"})
	list.record(Trouble{Peer: peer, Reason: "it sends plaintext"})
	if got := list.list(time.Now()); len(got) != 1 || got[0].Name != "web" || got[0].Reason != "it sends plaintext" {
		t.Errorf("%+v", got)
	}
}

// A member lacks the key. The refusal is the reason why it is not seen, until it has the key, or dies.
func TestTroubleEnds(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *Pool){
		"it gets the key": func(t *testing.T, odd *Pool) { reconfigure(t, odd, "strict") },
		"it dies":         func(_ *testing.T, odd *Pool) { odd.Shutdown() },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				first, _ := config("first", nil)
				second, _ := config("odd", nil)
				p, odd := open(t, first), open(t, second)
				join(t, odd, p)
				reconfigure(t, p, "strict")
				expect.Eventually(t, "it to fail", func() bool { return status(p, "odd") == serf.StatusFailed })
				time.Sleep(time.Minute)
				if got := p.Troubles(); len(got) != 1 || got[0].Over {
					t.Fatalf("while it is refused: %+v", got)
				}
				end(t, odd)
				time.Sleep(time.Minute)
				if got := p.Troubles(); len(got) != 1 || !got[0].Over {
					t.Errorf("a minute later: %+v", got)
				}
			})
		})
	}
}

// That this node can read a peer does not show that the peer can read this node, or belongs into the pool.
func TestWhatAnAcceptedMessageEnds(t *testing.T) {
	peer, neighbour := netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")
	for _, row := range []struct {
		trouble Trouble
		from    netip.Addr
		over    bool
	}{
		{Trouble{Peer: peer, Name: "web"}, peer, true},
		{Trouble{Peer: peer}, peer, true},
		{Trouble{Peer: peer}, neighbour, false},
		{Trouble{Peer: peer, Began: true}, peer, false},
		{Trouble{Peer: peer, Unfit: true}, peer, false},
	} {
		list := newTroubles()
		list.record(row.trouble)
		list.accepted(row.from)
		if got := list.list(time.Now())[0]; got.Over != row.over {
			t.Errorf("%+v after a message from %s", got, row.from)
		}
		list.record(row.trouble)
		if got := list.list(time.Now())[0]; got.Over {
			t.Errorf("%+v after it has occurred again", got)
		}
	}
}

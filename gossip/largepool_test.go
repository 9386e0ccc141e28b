package gossip

import (
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// poolOf makes a member believe that its pool has this size.
type poolOf int

func (n poolOf) NumAlive() int { return int(n) }

func (poolOf) Transport(link memberlist.NodeAwareTransport) memberlist.NodeAwareTransport {
	return link
}

func TestFewMembersTryAFailedOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for size, want := range map[poolOf]int64{maxRejoin: 1, 1 << 30: 0} {
			network := newSimulated()
			c, _ := config("a", nil)
			c.Network, c.Simulation = network, size
			p, failed := open(t, c), network.member(t, 1)
			defer failed.Shutdown()
			node := &memberlist.Node{Name: failed.cfg.Node, Addr: simulatedAddr(1).Addr().AsSlice(), Port: simulatedAddr(1).Port()}
			p.memberlistConfig.Events.NotifyJoin(node)
			p.memberlistConfig.Events.NotifyLeave(node)
			p.reconnectFor(encryptionChanged)
			if tries := network.Conns.Load(); tries != want {
				t.Errorf("one of %d members tries %d times, want %d", size, tries, want)
			}
		}
	})
}

func TestAnswersAboutKeysAreSpread(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyA)
		cb.Simulation = poolOf(5000)
		a, b := open(t, ca), open(t, cb)
		join(t, b, a)
		const queries = 20
		begun := time.Now()
		for range queries {
			if _, err := a.Keyring("list", "", 0); err != nil {
				t.Fatal(err)
			}
		}
		if each := time.Since(begun) / queries; each < 200*time.Millisecond || each > 2*time.Second {
			t.Errorf("one of 5,000 members answers after %s on average", each)
		}
	})
}

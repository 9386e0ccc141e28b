package gossip

import (
	"flag"
	"fmt"
	"net/netip"
	"strconv"
	"sync"
	"testing"
	"time"

	"lictor/test/harness/expect"
)

// startDelays is shared by all runs of a test, so that each run of -count has other delays.
var startDelays = expect.Random(1)

// manyMembers is how many members TestManyMembersStartTogether has. make soak runs it with a
// thousand, which takes 8 minutes of processor time and 8 GB of memory. They must not all
// start in the same instant: a member accepts 128 joins at a time and refuses the others.
var (
	manyMembers = flag.Int("starting", 80, "how many members start together in the simulated network")
	within      = flag.Duration("within", 0, "the time in which they start")
)

func simulatedAddr(i int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 8301)
}

// member opens the pool of one member, with tags as long as those of a real agent.
func (s *simulated) member(t *testing.T, i int) *Pool {
	t.Helper()
	p, err := Open(t.Context(), Config{
		Node: fmt.Sprintf("node-%d", i), NodeID: fmt.Sprintf("%08d-0000-0000-0000-000000000000", i), Datacenter: "dc1",
		Tags: map[string]string{
			"role": "node", "dc": "dc1", "segment": "", "id": fmt.Sprintf("%08d-0000-0000-0000-000000000000", i),
			"vsn": "2", "vsn_min": "2", "vsn_max": "3", "build": "1.21.4:lictor-0.1.0",
		},
		Bind: simulatedAddr(i), Network: s,
	})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Members that start at the same time, or within a few seconds, all see each other at most
// 10 s after the last start. Time is simulated, so a busy machine does not change it. With
// gossip alone, a few of 80 members miss each other in most runs, until the next regular
// push/pull after a minute and a half.
func TestManyMembersStartTogether(t *testing.T) {
	simulate(t, func(t *testing.T) { startTogether(t, *manyMembers, *within) })
}

func startTogether(t *testing.T, n int, within time.Duration) {
	s := newSimulated()
	pools := make([]*Pool, n)
	defer func() {
		var ends sync.WaitGroup
		for _, p := range pools {
			ends.Go(func() { p.Shutdown() })
		}
		ends.Wait()
	}()
	const first = 3 // the others join through these
	for i := range first {
		pools[i] = s.member(t, i)
	}
	var starts sync.WaitGroup
	for i := range pools {
		delay := time.Duration(startDelays.Int64N(int64(within) + 1))
		starts.Go(func() {
			if i >= first {
				time.Sleep(delay)
				pools[i] = s.member(t, i)
			}
			if _, failed := pools[i].Join(t.Context(), []string{simulatedAddr((i + 1) % first).String()}); len(failed) > 0 {
				t.Error(failed)
			}
		})
	}
	starts.Wait()
	begin := time.Now()
	missing := func() (pairs int) {
		for _, p := range pools {
			pairs += n - p.NumAlive()
		}
		return pairs
	}
	for missing() > 0 && time.Since(begin) < 10*time.Second {
		time.Sleep(100 * time.Millisecond)
	}
	if pairs := missing(); pairs > 0 {
		t.Errorf("10 s after the last start members do not see others in %d cases", pairs)
	}
	t.Logf("%d members see each other %s after the last start; %d packets, %d streams, %d KB in packets",
		n, time.Since(begin), s.Packets.Load(), s.Conns.Load(), s.PacketBytes.Load()>>10)
}

// Each row has the number of members in each second, and the seconds in which a push/pull
// is due.
func TestPushPullDue(t *testing.T) {
	for what, row := range map[string]struct {
		members []int
		due     string // a digit for each second
	}{
		"alone":                        {[]int{1, 1, 1}, "000"},
		"one agent joins a thousand":   {[]int{1, 1000, 1000, 1000, 1000}, "00100"},
		"a thousand are joined by one": {[]int{1000, 1000, 1000, 1001, 1001, 1002, 1001, 1002, 1002}, "010000000"},
		"eighty are joined by one":     {[]int{80, 80, 80, 81, 81, 81}, "010010"},
		"many start together":          {[]int{10, 35, 70, 79, 79, 79, 80, 80}, "01111001"},
		"many come back":               {[]int{80, 80, 40, 40, 80, 80, 80}, "0100010"},
		"news does not end":            {[]int{10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23}, "01111111111000"},
	} {
		var s joinCounter
		got := ""
		for _, n := range row.members {
			if s.recordCount(n) {
				got += "1"
			} else {
				got += "0"
			}
		}
		if got != row.due {
			t.Errorf("%s: push/pulls are due in %s, want %s", what, got, row.due)
		}
	}
}

// Gossip takes each intent to all members. So a member says once that it has joined, however many push/pulls follow.
func TestMembersSayOnceThatTheyHaveJoined(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newSimulated()
		var pools []*Pool
		for i := range 6 {
			p := s.member(t, i)
			defer p.Shutdown()
			pools = append(pools, p)
			if i > 0 {
				join(t, p, pools[0])
			}
			time.Sleep(5 * time.Second)
		}
		// Each intent raises Serf's clock by one. It starts at 1.
		if intents, _ := strconv.Atoi(pools[0].Stats()["member_time"]); intents-1 > len(pools) {
			t.Errorf("%d members have sent %d intents", len(pools), intents-1)
		}
	})
}

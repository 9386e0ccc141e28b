package consensus_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

var diskFaults = map[string]func(*badDisk){
	"hangs":           (*badDisk).shut,
	"fails":           (*badDisk).fail,
	"refuses entries": func(d *badDisk) { d.failIf(func(write string) bool { return write == "entries" }) },
}

// eachDiskFault runs test for each fault, with simulated time.
func eachDiskFault(t *testing.T, name string, test func(t *testing.T, fault func(*badDisk))) {
	for kind, fault := range diskFaults {
		t.Run(name+kind, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, fault) })
		})
	}
}

func TestALeaderWithABadDiskIsReplaced(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ voters, multiplier int }{{3, 5}, {3, 10}, {5, 1}} {
		eachDiskFault(t, fmt.Sprintf("%+v ", c), func(t *testing.T, fault func(*badDisk)) {
			old, others := frailCluster(t, c.voters, 0, c.multiplier)
			fault(&old.disk)
			broke := time.Now()
			write := old.beginWrite(t, "unsure")
			next := frailLeader(t, others...)
			next.put(t, "second")
			if err := <-write; err == nil || errors.Is(err, wire.ErrNoLeader) {
				t.Errorf("the write that met the fault: %v", err)
			}
			if took := time.Since(broke); took > 5*time.Second {
				t.Errorf("no write for %s", took)
			}
			time.Sleep(20 * time.Second)
			if _, id := old.Leader(); id != next.cfg.NodeID || old.IsLeader() || !next.IsLeader() {
				t.Errorf("the old leader sends its clients to %q, and not to %s", id, next.cfg.NodeID)
			}
			if stats := old.Stats(); stats["state"] != "Follower" || stats["last_contact"] == "0" {
				t.Errorf("the old leader reports the state %s and the last contact %s", stats["state"], stats["last_contact"])
			}
			if !old.Behind() || old.Age() < 20*time.Second || old.DiskFault() == nil {
				t.Errorf("the old leader: behind %v, age %s, disk %v", old.Behind(), old.Age(), old.DiskFault())
			}
			old.heal()
			allHave(t, "second", old)
			if err := next.TransferLeadership(t.Context(), old.cfg.NodeID); err != nil {
				t.Fatal(err)
			}
			frailLeader(t, old).put(t, "third")
		})
	}
}

// Nobody writes, so only the disk check can find the fault.
func TestAnIdleLeaderWithABadDiskIsReplaced(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"hangs", "fails"} {
		synctest.Test(t, func(t *testing.T) {
			old, others := frailCluster(t, 3, 0, 5)
			diskFaults[kind](&old.disk)
			frailLeader(t, others...).put(t, "second")
		})
	}
}

func TestALeaderWithABadDiskIsReplacedDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old, others := frailCluster(t, 3, 0, 0)
		others[0].lacksDiskCheck.Store(true)
		old.disk.shut()
		frailLeader(t, others...).put(t, "second")
	})
}

// The only server has nobody to give the leadership to. It says what is wrong, and goes on when the disk does.
func TestTheOnlyServerWithABadDisk(t *testing.T) {
	t.Parallel()
	eachDiskFault(t, "", func(t *testing.T, fault func(*badDisk)) {
		only, _ := frailCluster(t, 1, 0, 1)
		fault(&only.disk)
		only.beginWrite(t, "unsure")
		time.Sleep(20 * time.Second)
		if only.DiskFault() == nil {
			t.Error("it sees no fault")
		}
		only.heal()
		frailLeader(t, only).put(t, "second")
		synctest.Wait()
		if err := only.DiskFault(); err != nil {
			t.Error(err)
		}
	})
}

// Its followers answer heartbeats, which is all that Raft asks for.
func TestALeaderWhoseEntriesDoNotArriveResigns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, _ := frailCluster(t, 3, 0, 5)
		lead.sendsLarge.shut()
		write := lead.beginWrite(t, strings.Repeat("x", largeMessage))
		time.Sleep(10 * time.Second)
		if !lead.IsLeader() || lead.WriteStall() < 9*time.Second {
			t.Errorf("after 10 s: leads %v, stalled for %s", lead.IsLeader(), lead.WriteStall())
		}
		expect.Eventually(t, "it resigns", func() bool { return !lead.IsLeader() })
		if err := <-write; !errors.Is(err, consensus.ErrLeadershipLost) {
			t.Errorf("the write that waited: %v", err)
		}
	})
}

// Reads need a leader, and no disk.
func TestALeaderStaysIfNobodyCanDoBetter(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		voters                        int
		hanging, failing, slow, older []int // 0 is the leader
	}{
		"all hang":                {voters: 3, hanging: []int{0, 1, 2}},
		"all hang, one is older":  {voters: 3, hanging: []int{0, 1, 2}, older: []int{1}},
		"all hang, two are older": {voters: 3, hanging: []int{0, 1, 2}, older: []int{1, 2}},
		"the followers hang":      {voters: 3, hanging: []int{1, 2}},
		"the followers fail":      {voters: 3, failing: []int{1, 2}},
		"one follower works":      {voters: 3, hanging: []int{0, 1}},
		"the only follower works": {voters: 2, hanging: []int{0}},
		"two of five work":        {voters: 5, hanging: []int{0, 1}, failing: []int{2}},
		"the followers are slow":  {voters: 3, hanging: []int{0}, slow: []int{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, c.voters, 0, 0)
				all, term := append([]*frail{lead}, others...), lead.Raft().CurrentTerm()
				for i, s := range all {
					s.lacksDiskCheck.Store(slices.Contains(c.older, i))
					switch {
					case slices.Contains(c.hanging, i):
						s.disk.shut()
					case slices.Contains(c.failing, i):
						s.disk.fail()
					case slices.Contains(c.slow, i):
						s.disk.delay.Store(int64(2 * time.Second))
					}
				}
				write := lead.beginWrite(t, "waits")
				for second := range 25 {
					time.Sleep(time.Second)
					if err := lead.VerifyLeader(t.Context()); err != nil {
						t.Fatalf("a read after %d s: %v", second+1, err)
					}
				}
				for _, s := range all {
					s.heal()
				}
				healed := time.Now()
				if err := <-write; err != nil {
					t.Errorf("the write: %v", err)
				}
				if onlyHung := c.failing == nil && c.slow == nil; onlyHung && time.Since(healed) > time.Second {
					t.Errorf("the write has waited for %s after the stall", time.Since(healed))
				}
				time.Sleep(time.Second)
				if lead.Raft().CurrentTerm() != term {
					t.Error("there was an election")
				}
			})
		})
	}
}

// Writes arrive faster than the disks store them, so that Raft always has new entries to choose over a commit.
func TestSlowDisksUnderLoadAreNoStall(t *testing.T) {
	t.Parallel()
	const writeTime = 2 * time.Second
	for name, c := range map[string]struct {
		voters, nonVoters int
		slow              []int // 0 is the leader
	}{
		"the only server":     {1, 0, []int{0}},
		"the only voter":      {1, 1, []int{0}},
		"the leader of three": {3, 0, []int{0}},
		"the leader of five":  {5, 0, []int{0}},
		"leader and follower": {3, 0, []int{0, 1}},
		"both followers":      {3, 0, []int{1, 2}},
		"all":                 {3, 0, []int{0, 1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, c.voters, c.nonVoters, 5)
				all := append([]*frail{lead}, others...)
				for _, i := range c.slow {
					all[i].disk.delay.Store(int64(writeTime))
				}
				var writes []<-chan error
				var longest time.Duration
				for end := time.Now().Add(30 * writeTime); time.Now().Before(end); time.Sleep(writeTime / 4) {
					writes = append(writes, lead.beginWrite(t, "slow"))
					longest = max(longest, lead.WriteStall())
				}
				if longest > writeTime {
					t.Errorf("the leader reports a stall of %s", longest)
				}
				for _, write := range writes {
					if err := <-write; err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

// What a minority or a server without a vote stores is no progress.
func TestOnlyAMajorityEndsAStall(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ voters, nonVoters, hanging int }{
		"the leader stores": {3, 0, 2}, "a minority stores": {5, 0, 3}, "non-voters store": {3, 2, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, c.voters, c.nonVoters, 5)
				for _, s := range others[:c.hanging] {
					s.disk.shut()
				}
				for range 10 {
					lead.beginWrite(t, "unsure")
					time.Sleep(time.Second)
				}
				if stall := lead.WriteStall(); stall < 9*time.Second {
					t.Errorf("after 10 s, the leader reports a stall of %s", stall)
				}
			})
		})
	}
}

func TestSlowDisksCauseNoElection(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		leader, followers bool
		stall             time.Duration
	}{
		"leader": {true, false, 2 * time.Second}, "all": {true, true, 2 * time.Second}, "followers": {false, true, 8 * time.Second},
	} {
		for _, multiplier := range []int{1, 5} {
			t.Run(fmt.Sprint(name, multiplier), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					lead, others := frailCluster(t, 3, 0, multiplier)
					term := lead.Raft().CurrentTerm()
					var slow []*frail
					if c.leader {
						slow = append(slow, lead)
					}
					if c.followers {
						slow = append(slow, others...)
					}
					for range 5 {
						for _, s := range slow {
							s.disk.shut()
						}
						write := lead.beginWrite(t, "slow")
						time.Sleep(c.stall)
						for _, s := range slow {
							s.disk.open()
						}
						if err := <-write; err != nil {
							t.Fatal(err)
						}
					}
					if !lead.IsLeader() || lead.Raft().CurrentTerm() != term {
						t.Error("there was an election")
					}
				})
			})
		}
	}
}

func TestAgeOfAFollowerThatDoesNotFollow(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, breaks func(*frail), stores bool) {
		lead, others := frailCluster(t, 3, 0, 5)
		sick, well := others[0], others[1]
		breaks(sick)
		for range 12 {
			lead.put(t, "missed")
			time.Sleep(time.Second)
		}
		if !sick.Behind() || sick.Age() < 12*time.Second || sick.Age() > 13*time.Second {
			t.Errorf("behind %v, age %s", sick.Behind(), sick.Age())
		}
		if well.Behind() || lead.Behind() || well.Age() > time.Second {
			t.Errorf("the other follower: behind %v, age %s", well.Behind(), well.Age())
		}
		for _, f := range lead.Followers() {
			want := f.ID == sick.cfg.NodeID && !stores
			if (f.Behind > 11*time.Second) != want || (f.Err != nil) != want || f.Silent > 2*time.Second {
				t.Errorf("the leader sees %+v", f)
			}
		}
		sick.heal()
		sick.fsm.valve.open()
		expect.Eventually(t, "it follows again", func() bool { return !sick.Behind() && slices.Equal(sick.fsm.all(), lead.fsm.all()) })
	}
	eachDiskFault(t, "", func(t *testing.T, fault func(*badDisk)) { test(t, func(s *frail) { fault(&s.disk) }, false) })
	synctest.Test(t, func(t *testing.T) { test(t, func(s *frail) { s.fsm.valve.shut() }, true) })
}

// Old servers of Consul count as a yes in a pre-vote, so among them a follower that stands for election deposes the leader.
func TestAnIdleFollowerWhoseDiskHangsKeepsItsLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, others := frailCluster(t, 3, 0, 1)
		others[0].disk.shut()
		time.Sleep(20 * time.Second)
		if state, fault := others[0].Raft().State(), others[0].DiskFault(); state != raft.Follower || fault == nil {
			t.Errorf("state %s, disk %v", state, fault)
		}
	})
}

// The leader needs a follower for its majority. That the follower could not be reached before says nothing about the snapshot.
func TestALeaderWaitsForTheSnapshotOfAReturningFollower(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 5, 0, 5)
		returning, term := others[:2], lead.Raft().CurrentTerm()
		for _, s := range returning {
			s.fsm.restoring = func() { time.Sleep(25 * time.Second) }
			s.requests.shut()
		}
		lead.put(t, strings.Repeat("x", 1<<20)) // Raft gives a snapshot 10 s for each 256 KiB
		lead.put(t, "missed")
		lead.put(t, "missed too")
		if err := lead.Reload(consensus.Settings{TrailingLogs: 1}); err != nil {
			t.Fatal(err)
		}
		if err := lead.Raft().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(11 * time.Second) // the messages on their way fail
		returning[0].heal()
		returning[1].heal()
		others[2].disk.fail()
		if err := <-lead.beginWrite(t, "waits"); err != nil || lead.Raft().CurrentTerm() != term {
			t.Errorf("the write: %v; the term was %d, and is %d", err, term, lead.Raft().CurrentTerm())
		}
	})
}

func TestANewLeaderIsAsOldAsItsState(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 3, 0, 5)
		next := others[0]
		next.fsm.valve.shut()
		defer next.fsm.valve.open()
		lead.put(t, "not applied")
		time.Sleep(10 * time.Second)
		next.StartElection(t.Context())
		expect.Eventually(t, "it leads", next.IsLeader)
		if age := next.Age(); age < 10*time.Second {
			t.Errorf("it lacks a write of 10 s ago, and has the age %s", age)
		}
	})
}

// Whenever a stall of the followers' disks begins and ends, the write that has waited needs no further message and no further sync.
func TestEntriesWaitForADiskThatHangs(t *testing.T) {
	t.Parallel()
	for _, idle := range []time.Duration{0, 20 * time.Second} { // after that long, a disk check hangs, and Raft's main loop is free
		for _, stall := range []time.Duration{4 * time.Second, 25 * time.Second} {
			t.Run(fmt.Sprint("idle ", idle, ", then ", stall), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					lead, others := frailCluster(t, 2, 0, 0)
					others[0].disk.shut()
					time.Sleep(idle)
					write := lead.beginWrite(t, "waits")
					time.Sleep(stall + 50*time.Millisecond)
					others[0].requests.shut()
					others[0].disk.open()
					opened := time.Now()
					if err := <-write; err != nil || time.Since(opened) > 0 {
						t.Errorf("the write ends %s after the stall: %v", time.Since(opened), err)
					}
				})
			})
		}
	}
}

// The leader repeats its entries for as long as the disk hangs, and they must not pile up.
func TestAFollowerWhoseDiskHangsKeepsFewConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, others := frailCluster(t, 3, 0, 0)
		others[0].disk.shut()
		lead.put(t, "second")
		time.Sleep(30 * time.Second)
		before := others[0].OpenConns()
		time.Sleep(3 * time.Minute)
		if now := others[0].OpenConns(); now > before+1 {
			t.Errorf("it had %d connections, and has %d", before, now)
		}
	})
}

func TestAFollowerWhoseDiskHangsLearnsOfTheNextLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old, others := frailCluster(t, 5, 0, 0)
		sick := others[0]
		sick.disk.shut()
		old.put(t, "second")
		time.Sleep(11 * time.Second) // the leader has just repeated the entry
		old.kill()
		next := frailLeader(t, others[1:]...)
		for second := range 15 {
			time.Sleep(time.Second)
			if _, id := sick.Leader(); id != next.cfg.NodeID {
				t.Fatalf("after %d s it sends its clients to %q, and not to %s", second+1, id, next.cfg.NodeID)
			}
		}
	})
}

package consensus_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus"
	"lictor/rpc/wire"
)

// All times in this file are simulated.

func (s *frail) kill()   { s.nw.stop(s.server) }
func (s *frail) mute()   { s.sends.shut(); s.answers.shut() }
func (s *frail) vanish() { s.mute(); s.requests.shut() }

// awaitSuccessor returns the one of the servers that leads first, and how long that took. It fails if two servers hold a lease meanwhile.
func awaitSuccessor(t *testing.T, old *frail, among []*frail) (*frail, time.Duration) {
	t.Helper()
	for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(5 * time.Millisecond) {
		i := slices.IndexFunc(among, func(s *frail) bool { return s.IsLeader() })
		if i < 0 {
			continue
		}
		if old.HoldsLease() {
			t.Errorf("after %s another server leads, and the old leader holds its lease", time.Since(begun))
		}
		return among[i], time.Since(begun)
	}
	t.Fatal("nobody was elected")
	return nil, 0
}

// What we rely on in Raft: a heartbeat without a sender makes it a follower without a leader; after a TimeoutNow, it stays a candidate
// unless the term is later.
// Why: it has no method to give up a leader or to step down, and keeps a leader whose disk hangs. See
// https://github.com/hashicorp/raft/issues/503.
func TestHowSoonALeaderIsReplaced(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for _, c := range []struct {
		fault      string
		do         func(*frail)
		multiplier int
		leaders    time.Duration // the election timeout that the leader announces, if it is not that of the others; -1 is none
		least      time.Duration // from the leader's last message, which can be 150 ms before the fault (see idleleader.go)
		most       time.Duration // from the fault
	}{
		{"killed", (*frail).kill, 0, 0, 0, 100 * ms},
		{"killed", (*frail).kill, 10, 0, 0, 100 * ms},
		{"killed", (*frail).kill, 0, -1, 5000 * ms, 30000 * ms},
		{"vanished", (*frail).vanish, 0, 0, 1000 * ms, 1200 * ms},
		{"mute", (*frail).mute, 0, 0, 1000 * ms, 1200 * ms},
		{"vanished", (*frail).vanish, 1, 0, 1000 * ms, 1200 * ms},
		{"vanished", (*frail).vanish, 5, 0, 5000 * ms, 5200 * ms},
		{"vanished", (*frail).vanish, 0, 3 * time.Second, 3000 * ms, 3200 * ms},
		{"vanished", (*frail).vanish, 2, -1, 2000 * ms, 2200 * ms},
		{"vanished", (*frail).vanish, 0, -1, 5000 * ms, 30000 * ms},
	} {
		for _, voters := range []int{3, 5} {
			// The follower with this place lacks the last entry, and cannot win.
			for _, short := range []int{-1, 0, 1} {
				hasDefaults, isPlain := c.multiplier == 0 && c.leaders == 0, voters == 3 && short < 0
				if !hasDefaults && !isPlain {
					continue
				}
				t.Run(fmt.Sprint(c.fault, " multiplier=", c.multiplier, " leaders=", c.leaders, " voters=", voters, " short=", short), func(t *testing.T) {
					t.Parallel()
					synctest.Test(t, func(t *testing.T) {
						lead, followers := frailCluster(t, voters, 0, c.multiplier)
						for _, s := range followers {
							if c.leaders != 0 {
								s.timeouts.Store(lead.cfg.NodeID, max(c.leaders, 0))
							}
						}
						most := c.most
						if short >= 0 {
							followers[short].disk.failIf(func(write string) bool { return write == "entries" })
							lead.put(t, "last")
							most += time.Duration(voters/2) * 150 * ms // those before the winner have had their turn
						}
						term := lead.Raft().CurrentTerm()
						lastMessage := map[*frail]time.Time{}
						for _, s := range followers {
							lastMessage[s] = time.Now().Add(-s.LastContact())
						}
						c.do(lead)
						next, took := awaitSuccessor(t, lead, followers)
						if silence := time.Since(lastMessage[next]); silence < c.least {
							t.Errorf("another server leads %s after the leader's last message, want at least %s", silence, c.least)
						}
						if took > most {
							t.Errorf("another server leads after %s, want at most %s", took, most)
						}
						if got := next.Raft().CurrentTerm(); c.leaders >= 0 && c.multiplier == 0 && got != term+1 {
							t.Errorf("the election took %d terms", got-term)
						}
						for _, s := range followers {
							s.heal()
						}
						frailLeader(t, followers...).put(t, "next")
					})
				})
			}
		}
	}
}

func TestNoElectionWhileTheLeaderWorks(t *testing.T) {
	t.Parallel()
	type cluster struct {
		lead      *frail
		followers []*frail
	}
	// stall shuts valves for a time.
	stall := func(d time.Duration, valves ...*valve) {
		for _, v := range valves {
			v.shut()
		}
		time.Sleep(d)
		for _, v := range valves {
			v.open()
		}
	}
	for name, fault := range map[string]func(c cluster){
		"the disks of all followers stall": func(c cluster) { stall(2*time.Second, &c.followers[0].disk.valve, &c.followers[1].disk.valve) },
		"the disk of the leader stalls":    func(c cluster) { stall(2*time.Second, &c.lead.disk.valve) },
		"the leader pauses":                func(c cluster) { stall(700*time.Millisecond, &c.lead.sends) },
		"a follower hears nothing":         func(c cluster) { stall(8*time.Second, &c.followers[0].requests) },
		"the answers are late":             func(c cluster) { stall(1200*time.Millisecond, &c.followers[0].answers, &c.followers[1].answers) },
		"the leader closes connections":    func(c cluster) { c.lead.CloseConns() },
		"a follower closes connections":    func(c cluster) { c.followers[0].CloseConns() },
		"a round trip takes longer than the lease": func(c cluster) {
			c.followers[0].delay.Store(int64(450 * time.Millisecond))
			c.followers[1].delay.Store(int64(450 * time.Millisecond))
			time.Sleep(3 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, followers := frailCluster(t, 3, 0, 0)
				term := lead.Raft().CurrentTerm()
				for i := range 5 {
					faultEnded := begin(func() error { fault(cluster{lead, followers}); return nil })
					synctest.Wait()
					lead.put(t, fmt.Sprint("entry ", i))
					<-faultEnded
					time.Sleep(time.Second)
				}
				for _, s := range append(followers, lead) {
					if got := s.Raft().CurrentTerm(); got != term {
						t.Errorf("%s has the term %d, want %d", s.cfg.NodeID, got, term)
					}
				}
			})
		})
	}
}

// The write is not in the log, so its caller can send it to the next leader.
func TestALeaderWithoutItsLeaseTakesNoWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, _ := frailCluster(t, 3, 0, 0)
		last := lead.LastIndex()
		lead.vanish()
		time.Sleep(900 * time.Millisecond)
		if !lead.IsLeader() || lead.HoldsLease() {
			t.Fatalf("it leads: %t, it holds the lease: %t", lead.IsLeader(), lead.HoldsLease())
		}
		if err := <-lead.beginWrite(t, "late"); !errors.Is(err, wire.ErrNoLeader) || lead.LastIndex() != last {
			t.Errorf("the write returned %v, and the log has grown by %d", err, lead.LastIndex()-last)
		}
	})
}

// A server that restarts has forgotten that it answered its leader a moment ago.
func TestARestartedServerRespectsTheLease(t *testing.T) {
	t.Parallel()
	for cutOffFor := time.Second; cutOffFor < 1500*time.Millisecond; cutOffFor += 100 * time.Millisecond {
		t.Run(fmt.Sprint("the candidate is cut off for ", cutOffFor), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lead, followers := frailCluster(t, 3, 0, 0)
				candidate, voter := followers[0], followers[1]
				candidate.requests.shut()
				time.Sleep(cutOffFor)
				lead.vanish()
				voter.kill()
				voter.timeouts.Store(lead.cfg.NodeID, time.Duration(0)) // it has not heard of the leader in gossip yet
				voter.server = voter.nw.restart(voter.server)
				defer lead.heal() // the new server stops first, and would wait for these links
				defer candidate.heal()
				awaitSuccessor(t, lead, followers)
			})
		})
	}
}

// The vote would elect another server while the lease lasts.
func TestAServerThatStoresAVoteRenewsNoLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		candidate, voter := followers[0], followers[1]
		lead.sends.shut()
		candidate.requests.shut()
		voter.disk.failIf(func(write string) bool {
			if write == "CurrentTerm" {
				time.Sleep(2 * time.Second)
			}
			return false
		})
		time.Sleep(1300 * time.Millisecond)
		if candidate.Raft().CurrentTerm() == lead.Raft().CurrentTerm() {
			t.Fatal("there is no election")
		}
		lead.sends.open()
		time.Sleep(100 * time.Millisecond)
		for range 5 {
			if lead.HoldsLease() {
				t.Fatal("the leader holds its lease again")
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// Autopilot and the operator judge a server by it.
func TestLastContactGoesOnWhenTheLeaderIsGivenUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, followers := frailCluster(t, 3, 0, 0)
		s := followers[0]
		s.requests.shut()
		time.Sleep(1500 * time.Millisecond)
		leader, _ := s.Leader()
		stated, err := time.ParseDuration(s.Stats()["last_contact"])
		if err != nil || leader != "" || min(stated, s.LastContact()) < 1500*time.Millisecond {
			t.Errorf("the leader is %q, and the last contact was %s ago, or %s in the counters (%v)", leader, s.LastContact(), stated, err)
		}
	})
}

// A split vote does not cost one of Raft's election timeouts.
func TestACampaignGoesOnAfterALostElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		lead.vanish()
		for _, s := range followers {
			s.sends.shut()
			s.StartElection(t.Context())
		}
		synctest.Wait()
		for _, s := range followers {
			s.sends.open()
		}
		if _, took := awaitSuccessor(t, lead, followers); took > 2*time.Second {
			t.Errorf("another server leads after %s", took)
		}
	})
}

// What we rely on in Raft: it counts no further failure while AppendEntries blocks, and sends heartbeats meanwhile.
// Why: without our code, it would pause for up to 10 s after a follower is back.
func TestAFollowerThatReturnsGetsTheLogAtOnce(t *testing.T) {
	t.Parallel()
	for _, away := range []time.Duration{time.Second, 25 * time.Second, 32 * time.Second, time.Minute} {
		t.Run(away.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, followers := frailCluster(t, 3, 0, 0)
				gone := followers[0]
				gone.kill()
				lead.put(t, "missed")
				time.Sleep(away)
				back := gone.nw.start(gone.cfg.NodeID, gone.cfg.DataDir, func(c *consensus.Config) { c.Dev = false })
				gone.nw.forward(gone.addr, back)
				time.Sleep(1500 * time.Millisecond)
				if !slices.Contains(back.fsm.all(), "missed") {
					t.Errorf("it has only %q", back.fsm.all())
				}
			})
		})
	}
}

func TestLeaderChangedWakesThoseWhoWait(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*frail){
		"killed": (*frail).kill, "vanished": (*frail).vanish,
		"its disk fails": func(s *frail) { s.disk.fail() }, "its disk hangs": func(s *frail) { s.disk.shut() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, followers := frailCluster(t, 3, 0, 0)
				var woken []<-chan error
				for _, s := range followers {
					woken = append(woken, begin(func() error {
						for {
							changed := s.LeaderChanged()
							if _, id := s.Leader(); id != "" && id != lead.cfg.NodeID && s.IsLeader() == s.ReadyForConsistentReads() {
								return nil
							}
							select {
							case <-changed:
							case <-time.After(time.Minute):
								return errors.New("nothing has woken " + s.cfg.NodeID)
							}
						}
					}))
				}
				fault(lead)
				lead.beginWrite(t, "fault")
				for _, done := range woken {
					if err := <-done; err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}

package consensus_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// All times in this file are simulated.

func slowDown(write time.Duration, servers ...*frail) {
	for _, s := range servers {
		s.disk.delay.Store(int64(write))
	}
}

// The servers have not measured the slow disks before the election.
func TestSlowDisksElectInOneTerm(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{3, 5} {
		for _, write := range []time.Duration{200 * time.Millisecond, 1300 * time.Millisecond, 4800 * time.Millisecond} {
			t.Run(fmt.Sprint(voters, " voters, ", write), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					lead, followers := frailCluster(t, voters, 0, 0)
					slowDown(write, followers...)
					term := lead.Raft().CurrentTerm()
					lead.kill()
					next, took := awaitSuccessor(t, lead, followers)
					const writes = 3 + 1 // a disk check may come between them
					if terms := next.Raft().CurrentTerm() - term; terms != 1 || took > writes*write {
						t.Errorf("the election took %d terms and %s", terms, took)
					}
					next.put(t, "next")
				})
			})
		}
	}
}

// The followers lose the leader while they write, with its heartbeats still queued, and go on at the same moment.
func TestBusyFollowersElectInOneTerm(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{3, 5} {
		synctest.Test(t, func(t *testing.T) {
			lead, followers := frailCluster(t, voters, 0, 0)
			for _, s := range followers {
				s.delay.Store(int64(time.Millisecond))
			}
			slowDown(2*time.Second, followers[:voters/2]...)
			lead.put(t, "slow")
			time.Sleep(time.Second)
			slowDown(0, followers...)
			term := lead.Raft().CurrentTerm()
			lead.kill()
			next, took := awaitSuccessor(t, lead, followers)
			if terms := next.Raft().CurrentTerm() - term; terms != 1 || took > 4*time.Second {
				t.Errorf("%d voters: the election took %d terms and %s", voters, terms, took)
			}
			next.put(t, "next")
		})
	}
}

func TestALeaderThatWakesUpDoesNotSpoilTheElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		slowDown(time.Second, followers...)
		term := lead.Raft().CurrentTerm()
		lead.vanish()
		for followers[0].Raft().State() != raft.Candidate && followers[1].Raft().State() != raft.Candidate {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(100 * time.Millisecond) // the candidate is storing its term
		lead.heal()
		if next, _ := awaitSuccessor(t, lead, followers); next.Raft().CurrentTerm() != term+1 {
			t.Errorf("the election took %d terms", next.Raft().CurrentTerm()-term)
		}
		frailLeader(t, followers...).put(t, "next")
	})
}

func TestPausesThatCauseNoElection(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	type row struct {
		multiplier               int
		write, leader, followers time.Duration
	}
	rows := []row{{0, 50 * ms, 1200 * ms, 2500 * ms}, {0, 300 * ms, 3000 * ms, 4000 * ms}}
	for _, multiplier := range []int{0, 1, 2, 4, 10} {
		rows = append(rows, row{multiplier, 0, time.Duration(max(multiplier, 1)) * 700 * ms, 2000 * ms})
	}
	for _, c := range rows {
		t.Run(fmt.Sprint("multiplier ", c.multiplier, ", writes of ", c.write), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, followers := frailCluster(t, 3, 0, c.multiplier)
				slowDown(c.write, lead, followers[0], followers[1])
				term := lead.Raft().CurrentTerm()
				pause := func(length time.Duration, valves ...*valve) {
					for range 3 {
						lead.put(t, "measured")
					}
					for _, v := range valves {
						v.shut()
						time.AfterFunc(length, v.open)
					}
					time.Sleep(length + time.Second)
					if !lead.IsLeader() || lead.Raft().CurrentTerm() != term {
						t.Fatalf("a pause of %s has cost the leadership", length)
					}
				}
				pause(min(c.leader, c.followers), &lead.sends) // the timers of this leader go on, so it must not miss its followers either
				followers[0].sends.shut()                      // paused followers do not campaign
				followers[1].sends.shut()
				pause(c.followers, &followers[0].answers, &followers[1].answers)
			})
		})
	}
}

// The followers get no entries, so nothing has told them of the stall.
func TestAPauseWhileAllDisksStallCausesNoElection(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		for _, s := range append(followers, lead) {
			s.disk.shut()
		}
		lead.sends.shut()
		time.Sleep(2 * time.Second)
		lead.sends.open()
		time.Sleep(15 * time.Second)
		if !lead.HoldsLease() {
			t.Error("the leader is lost")
		}
	})
}

// Callers wait at a leader without a lease, so it must not stay longer than a leader of Consul.
func TestALeaderWithoutFollowersStepsDown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, _ := frailCluster(t, 3, 0, 0)
		lead.disk.failIf(func(write string) bool {
			if write == "CurrentTerm" {
				t.Error("it needs its disk to step down")
			}
			return false
		})
		lead.vanish()
		time.Sleep(2700 * time.Millisecond)
		if state := lead.Raft().State().String(); lead.IsLeader() || state != "Follower" {
			t.Errorf("it leads: %t, and Raft is a %s", lead.IsLeader(), state)
		}
		lead.disk.heal()
	})
}

func TestOneStallDoesNotDelayAFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		slowDown(2*time.Second, followers...)
		lead.put(t, "stalled")
		allHave(t, "stalled", followers...)
		slowDown(0, followers...)
		lead.vanish()
		if _, took := awaitSuccessor(t, lead, followers); took > 1200*time.Millisecond {
			t.Errorf("another server leads after %s", took)
		}
		frailLeader(t, followers...).put(t, "next")
	})
}

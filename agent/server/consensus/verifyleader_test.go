package consensus_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// verifyOften calls VerifyLeader 100 times, and returns the simulated time that this takes.
func verifyOften(t *testing.T, lead *frail) time.Duration {
	t.Helper()
	begun := time.Now()
	for range 100 {
		if err := lead.VerifyLeader(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	return time.Since(begun)
}

func TestVerifyLeaderAsksTheFastestQuorum(t *testing.T) {
	t.Parallel()
	for _, voters := range []int{3, 4, 5} {
		t.Run(fmt.Sprint(voters, " voters"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, voters, 0, 5)
				spare := others[:(voters-1)/2]
				for _, s := range spare {
					s.delay.Store(int64(time.Microsecond))
				}
				time.Sleep(2 * time.Second) // for Raft's next heartbeats
				for _, s := range spare {
					s.received.Store(0)
				}
				if took := verifyOften(t, lead); took > 0 {
					t.Errorf("the checks have waited %v for a slower voter", took)
				}
				time.Sleep(time.Microsecond)
				synctest.Wait()
				for _, s := range spare {
					if n := s.received.Load(); n > 0 {
						t.Errorf("a voter that the quorum does not need got %d bytes", n)
					}
				}
			})
		})
	}
}

func TestVerifyLeaderWaitsOnceForAFailedVoter(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*frail){
		"gets no requests": func(s *frail) { s.requests.shut() },
		"does not answer":  func(s *frail) { s.answers.shut() },
		"becomes slow":     func(s *frail) { s.delay.Store(int64(2 * time.Millisecond)) },
		"stops":            func(s *frail) { s.Shutdown() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				lead, others := frailCluster(t, 3, 0, 5)
				others[1].delay.Store(int64(time.Microsecond))
				time.Sleep(2 * time.Second) // for Raft's next heartbeats
				fail(others[0])
				if took := verifyOften(t, lead); took > 11*time.Millisecond {
					t.Errorf("the checks took %v", took)
				}
			})
		})
	}
}

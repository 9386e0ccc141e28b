package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// ReachesLeader returns an error unless a leader with a quorum answers the agent. /v1/status/leader can name one that is gone.
func ReachesLeader(a *Agent) error {
	_, err := a.Get("/v1/catalog/nodes?consistent")
	return err
}

// AwaitLeader waits until a leader answers the agent.
func AwaitLeader(t testing.TB, a *Agent) {
	t.Helper()
	Await(t, a.Name+" to reach a leader", func() error { return ReachesLeader(a) })
}

// LeaderOf waits until the first agent of the cluster knows a leader, and returns the leader.
func LeaderOf(t *testing.T, c *Cluster) *Agent {
	t.Helper()
	var lead *Agent
	Await(t, "a leader", func() error {
		var addr string
		if err := c.Agents()[0].GetJSON("/v1/status/leader", &addr); err != nil {
			return err
		}
		for _, a := range c.Agents() {
			if a.Addr("8300") == addr {
				lead = a
				return nil
			}
		}
		return fmt.Errorf("nobody is at %q", addr)
	})
	return lead
}

// MakeLeader makes a server the leader.
func MakeLeader(t testing.TB, s *Agent) {
	t.Helper()
	id, err := os.ReadFile(filepath.Join(s.DataDir(), "node-id"))
	Must(t, err)
	Await(t, s.Name+" to lead", func() error {
		var leader string
		if err := s.GetJSON("/v1/status/leader", &leader); err != nil || leader == s.Addr(RPCPort) {
			return err
		}
		_, err := s.Do("POST", "/v1/operator/raft/transfer-leader?id="+strings.TrimSpace(string(id)), nil)
		return errors.Join(err, fmt.Errorf("the leader is %s", leader))
	})
}

// AwaitVoters waits until so many servers have a vote, so that the cluster can lose one of three.
func AwaitVoters(t *testing.T, s *Agent, want int) {
	t.Helper()
	Await(t, "the servers to have a vote", func() error {
		var raft struct{ Servers []struct{ Voter bool } }
		if err := s.GetJSON("/v1/operator/raft/configuration", &raft); err != nil {
			return err
		}
		voters := 0
		for _, server := range raft.Servers {
			if server.Voter {
				voters++
			}
		}
		if voters != want {
			return fmt.Errorf("%d voters: %+v", voters, raft.Servers)
		}
		return nil
	})
}

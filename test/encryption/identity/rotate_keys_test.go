package identity

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

var rotations = flag.Int("rotations", 3, "how often TestRotateKeysUnderFire changes the gossip key")

// gossipRing returns the gossip keys of an agent.
func gossipRing(a *harness.Agent) (ring []string, err error) {
	text, err := a.Keyring("local")
	if err == nil {
		err = json.Unmarshal([]byte(text), &ring)
	}
	return ring, err
}

// oneNewKey waits until all agents have one key, which is none of used, and returns it.
func oneNewKey(t *testing.T, agents []*harness.Agent, used []string) (key string) {
	t.Helper()
	harness.Await(t, "one new key for all", func() error {
		key = ""
		for _, a := range agents {
			ring, err := gossipRing(a)
			if err != nil {
				return err
			}
			if key == "" {
				key = ring[0]
			}
			if len(ring) != 1 || ring[0] != key || slices.Contains(used, key) {
				return fmt.Errorf("%s has %d keys, the right one: %v, an old one: %v", a.Name, len(ring), ring[0] == key, slices.Contains(used, ring[0]))
			}
		}
		return nil
	})
	return key
}

// The gossip key changes again and again. Each time, the leader is killed at another moment, and a client
// is off and comes back later. In the end all have the same new key.
func TestRotateKeysUnderFire(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1 := c.AddServer("s1")
	s1.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "200ms"}})
	s1.Set(harness.SteadyLeader)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	for _, name := range []string{"s2", "s3"} {
		s := c.AddServer(name)
		s.Set(harness.SteadyLeader)
		harness.Must(t, s.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	}
	for _, name := range []string{"c1", "c2"} {
		harness.Must(t, c.AddClient(name).Start("-join-token="+harness.JoinToken(t, c, s1)))
	}
	harness.Must(t, c.WaitMembers())
	agents := c.Agents()
	off, steady := agents[4], agents[3]
	first, err := gossipRing(s1)
	harness.Must(t, err)
	used := first

	programs := load.StartWith(t, load.Options{Excused: load.WritesMayFail}, steady)
	random := rand.New(rand.NewPCG(1, 2))
	for n := range *rotations {
		var leader *harness.Agent
		harness.Await(t, "a leader of three servers", func() error {
			var addr string
			if err := steady.GetJSON("/v1/status/leader", &addr); err != nil {
				return err
			}
			for _, a := range agents[:3] {
				if a.Addr(harness.RPCPort) == addr {
					leader = a
				}
			}
			var conf struct{ Servers []struct{ Voter bool } }
			err := steady.GetJSON("/v1/operator/raft/configuration", &conf)
			if leader == nil || len(conf.Servers) != 3 || slices.ContainsFunc(conf.Servers, func(s struct{ Voter bool }) bool { return !s.Voter }) {
				return errors.Join(err, fmt.Errorf("the leader is %q, and the servers are %+v", addr, conf.Servers))
			}
			return err
		})
		off.Kill()
		rotated := make(chan error, 1)
		go func() {
			_, err := steady.Do("PUT", "/v1/operator/keyring/rotate", nil)
			rotated <- err
		}()
		time.Sleep(time.Duration(random.IntN(150)) * time.Millisecond) // real time: the leader dies in a random phase
		leader.Kill()
		harness.Must(t, leader.Start())
		harness.Must(t, off.Start())
		if err := <-rotated; err != nil { // the leader died before it had begun, or with the answer
			t.Logf("rotation %d: %v", n+1, err)
			if ring, err := gossipRing(steady); err == nil && slices.Contains(used, ring[0]) && len(ring) == 1 {
				harness.Await(t, "a change of the key", func() error {
					_, err := steady.Do("PUT", "/v1/operator/keyring/rotate", nil)
					return err
				})
			}
		}
		used = append(used, oneNewKey(t, agents, used))
		harness.Must(t, c.WaitMembers())
	}
	programs.Stop()
}

// The gossip key is old, so the servers change it by themselves.
func TestRotateKeysWhenDue(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s, client := c.AddServer("s1"), c.AddClient("c1")
	s.Set(harness.Keys{"encrypt_rotate_interval": "1h"})
	harness.Must(t, s.Start("-authority"))
	harness.AwaitLeader(t, s)
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	harness.Must(t, c.WaitMembers())
	old, err := gossipRing(s)
	harness.Must(t, err)
	_, err = s.Stop(syscall.SIGINT)
	harness.Must(t, err)
	long := time.Now().Add(-2 * time.Hour)
	harness.Must(t, os.Chtimes(filepath.Join(s.DataDir(), "serf", "local.keyring"), long, long))
	harness.Must(t, s.Start())
	oneNewKey(t, c.Agents(), old)
}

// The commands that give out a new key over TLS go on without a client that is down, and name it.
func TestNewKeyNamesAClientThatIsDown(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s, down, stolen := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("c2")
	s.Set(harness.QuickProbes)
	harness.Must(t, s.Start("-authority"))
	harness.AwaitLeader(t, s)
	for _, client := range []*harness.Agent{down, stolen} {
		harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	}
	harness.Must(t, c.WaitMembers())
	down.Kill()
	stolen.Kill()
	harness.Await(t, "the clients to have failed", func() error {
		members, err := s.Members(false)
		if members[down.Name] != "failed" || members[stolen.Name] != "failed" {
			return fmt.Errorf("the members are %v, %v", members, err)
		}
		return nil
	})
	for _, args := range [][]string{{"keyring", "-rotate"}, {"evict", "-yes", stolen.Name}} {
		r, err := s.CLI(c.Dir, args...)
		harness.Must(t, err)
		if r.Code != 0 || !strings.Contains(r.Stderr, "Down: c1 (client in dc1)") {
			t.Errorf("%s: exit status %d\n%s%s", args[0], r.Code, r.Stdout, r.Stderr)
		}
	}
}

//go:build linux && network

package network

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"lictor/gossip"
	"lictor/test/harness"
	"lictor/test/harness/load"
)

// These tests change the encryption of a cluster while one of its servers is away.

// lictor secure names a server that it leaves out, and that server comes back by itself.
func TestSecureWhileAServerIsAway(t *testing.T) {
	each(t, func(c *cluster) {
		c.startPlaintext()
		c.repeatUntilOK(c.servers[0], "secure", "-yes", "-to=ready")
		l := c.startLoad(load.WritesMayFail)
		away := c.followers[1]
		c.isolate(away)
		c.awaitOblivion(away)

		// The command may wait for the server or go on without it.
		out, _ := c.lictor(c.followers[0], "secure", "-yes", "-wait=20s")
		c.t.Logf("lictor secure says:\n%s", out)
		if !strings.Contains(out, away.Name) {
			c.t.Errorf("lictor secure does not name %s", away.Name)
		}
		l.awaitSuccess()

		c.reconnect()
		c.awaitWhole()
		c.repeatUntilOK(c.followers[0], "secure", "-yes")
		c.repeatUntilOK(away, "encryption", "verify")
		l.finish()
	})
}

// The old CA stays while a lost server needs it.
func TestNewCAWhileAServerIsAway(t *testing.T) {
	each(t, func(c *cluster) {
		c.start()
		l := c.startLoad(load.WritesMayFail)
		away, operator := c.followers[1], c.followers[0]
		c.isolate(away)
		c.awaitRemoval(away)

		_, err := c.lictor(operator, "authority", "rotate")
		harness.Must(c.t, err)
		c.await("-finish to name "+away.Name, func() error {
			out, err := c.lictor(operator, "authority", "rotate", "-finish")
			if err == nil {
				c.t.Fatalf("-finish has cut off %s:\n%s", away.Name, out)
			}
			if strings.Contains(out, away.Name) {
				return nil
			}
			return err
		})
		l.awaitSuccess()

		c.reconnect()
		c.awaitWhole()
		c.repeatUntilOK(operator, "authority", "rotate", "-finish")
		c.awaitWhole()
		l.finish()
	})
}

// The leader vanishes in the middle of lictor evict. The same command finishes the work.
func TestInterruptedEvict(t *testing.T) {
	each(t, func(c *cluster) {
		stolen, slow := c.AddClient("stolen"), c.AddClient("slow")
		c.start()
		l := c.startLoad(load.WritesMayFail)
		operator, evict := c.followers[0], []string{"evict", "-yes", stolen.Name}

		harness.Must(c.t, slow.Signal(syscall.SIGSTOP)) // the new gossip key waits for it, so the command cannot outrun the fault
		mark := c.leader.Log().Mark()
		var first sync.WaitGroup
		defer first.Wait()
		first.Go(func() {
			out, err := c.lictor(operator, evict...)
			c.t.Logf("the first lictor evict: %v\n%s", err == nil, out)
		})
		_, err := c.leader.Log().Wait(mark, "rotating the gossip key")
		harness.Must(c.t, err)
		c.isolate(c.leader)
		harness.Must(c.t, slow.Signal(syscall.SIGCONT))
		c.evicted = stolen
		l.awaitSuccess()
		c.awaitRemoval(c.leader)

		c.reconnect()
		first.Wait()
		c.awaitWhole()
		c.repeatUntilOK(operator, evict...)
		for _, a := range c.clients {
			c.await(a.Name+" to forget the evicted agent", func() error {
				if seesAlive(a, []*harness.Agent{stolen}, false) == nil {
					return errors.New("it is still alive")
				}
				return nil
			})
		}
		c.awaitWhole()
		l.finish()
	})
}

// A server comes back when the others have just removed the gossip key of an evicted machine. For a moment, the trust statement still
// names that key. Few runs hit that moment: TestWhichGossipKeyIsTaken in agent/trust has more cases.
func TestServerReturnsWithTheStolenKey(t *testing.T) {
	each(t, func(c *cluster) {
		stolen := c.AddClient("stolen")
		c.start()
		c.findLeader()
		stolenKey, away := c.gossipKeys(stolen)[0], c.followers[1]
		awaitKeyRemoval := func(agents []*harness.Agent) {
			for _, a := range agents {
				c.await(a.Name+" to remove the stolen key", func() error {
					if slices.Contains(c.gossipKeys(a), stolenKey) {
						return errors.New("its keyring has that key")
					}
					return nil
				})
			}
		}

		c.isolate(away)
		c.evicted = stolen
		var evict sync.WaitGroup
		defer evict.Wait()
		evict.Go(func() {
			_, err := c.lictor(c.leader, "evict", "-yes", stolen.Name)
			c.t.Logf("the first lictor evict, which may give up on %s: %v", away.Name, err)
		})
		awaitKeyRemoval(without(c.servers, away))
		c.connect(away, without(c.Agents(), c.leader)...) // without the leader, its state stays old
		evict.Wait()
		c.reconnect()

		for _, a := range without(c.Agents(), away) {
			if strings.Contains(a.Log().String(), "from a server: pool=LAN key="+gossip.EncodedFingerprint(stolenKey)) {
				c.t.Fatalf("%s has gone back to the stolen key", a.Name)
			}
		}
		c.awaitWhole()
		awaitKeyRemoval(without(c.Agents(), stolen))
	})
}

// gossipKeys returns the keys in an agent's keyring file.
func (c *cluster) gossipKeys(a *harness.Agent) (keys []string) {
	text, err := os.ReadFile(filepath.Join(a.DataDir(), "serf", "local.keyring"))
	harness.Must(c.t, err)
	harness.Must(c.t, json.Unmarshal(text, &keys))
	return keys
}

//go:build linux && network

package network

import (
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"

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
		_, err := c.leader.Log().Wait(mark, "the gossip key changes")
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

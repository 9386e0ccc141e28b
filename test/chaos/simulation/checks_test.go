package simulation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus/storage"
)

// Limits in simulated time. After a fault, a connection may take 10 s to time out, Raft may pause for 10 s before it tries a follower
// again, and an election takes up to 15 s.
const (
	writeLimit   = time.Minute     // from the end of the faults to a write
	followLimit  = time.Minute     // from that write until each server has it
	changeLimit  = 3 * time.Minute // for the rest of a change of the servers
	replaceLimit = 5 * time.Second // from the moment when the leader's disk hangs to a write on another server
)

// checkRefusal judges a start that has failed. A crash or an error of the disk must never leave files with which a server does not
// start.
func (c *cluster) checkRefusal(p *process, err error) {
	switch {
	case !p.alive():
	case p.mount.failed.Load():
		c.say("%s does not start while its disk fails: %v", p.server.id, err)
	case errors.Is(err, storage.ErrCorrupt) && p.server.disk.hasFlippedBit():
		c.say("%s has found its flipped bit: %v", p.server.id, err)
		c.tally.count(groupEvents, "starts refused for a flipped bit")
		p.server.refuses.Store(true)
	default:
		c.violation("a server refuses to start: %s: %v", p.server.id, err)
	}
}

// checkRecovery is called when the faults have ended. Without any help, a write must succeed and all servers must follow.
// Only then a server with a flipped bit is replaced.
func (c *cluster) checkRecovery() {
	c.say("the faults have ended")
	c.within(writeLimit, "from the end of the faults to a write", c.writeSucceeds(nil))
	if c.changing.Load() {
		written := c.appliedLog.lastIndex()
		c.within(followLimit, "until the voters follow", func() bool { return c.soundVotersHave(written) })
		c.recovered.Store(true)
		c.within(changeLimit, "until a change of the servers is done", func() bool { return !c.changing.Load() })
		c.recovered.Store(false)
		c.within(writeLimit, "from a change of the servers to a write", c.writeSucceeds(nil))
	}
	c.within(followLimit, "until all servers follow", c.allFollow)
	c.checkSameState()
	for _, key := range keys {
		c.within(writeLimit, "until a consistent read", func() bool {
			leader := c.leader()
			if leader == nil {
				return false
			}
			ctx, cancel := context.WithTimeout(leader.life, clientTimeout)
			defer cancel()
			_, ok := c.read(ctx, leader, key)
			return ok
		})
	}
}

// within checks that done becomes true within a limit.
func (c *cluster) within(limit time.Duration, what string, done func() bool) {
	begun := time.Now()
	if !eventually(limit, done) {
		c.violation("more than %s %s\n%s", limit, what, c.describeServers())
	}
	c.tally.measure(what, time.Since(begun))
}

// writeSucceeds returns a condition that sends a write each time it is asked, and is true when one has been acknowledged. It avoids
// a server, which may be nil.
func (c *cluster) writeSucceeds(avoided *server) func() bool {
	var acknowledged atomic.Bool
	var waiting atomic.Pointer[process]
	return func() bool {
		for _, p := range c.processes() {
			leads := p.server != avoided && p.ReadyForConsistentReads()
			if acknowledged.Load() || !leads || waiting.Swap(p) == p {
				continue
			}
			go func() {
				defer waiting.CompareAndSwap(p, nil)
				ctx, cancel := context.WithTimeout(p.life, clientTimeout)
				defer cancel()
				if c.write(ctx, p, input{kind: opPut, key: pick(c.dice, keys...)}) {
					acknowledged.Store(true)
				}
			}()
		}
		return acknowledged.Load()
	}
}

// soundVotersHave reports whether the leader's voters have applied an entry, except for one with a flipped bit.
func (c *cluster) soundVotersHave(index uint64) bool {
	leader := c.leader()
	if leader == nil {
		return false
	}
	return !slices.ContainsFunc(c.allServers(), func(s *server) bool {
		if _, member := leader.Server(s.id); !member || s.disk.hasFlippedBit() {
			return false
		}
		p := s.process()
		return p == nil || p.machine.position().Index < index
	})
}

// allFollow reports whether each server runs, and has applied all that any server has ever applied.
func (c *cluster) allFollow() bool {
	running, last := c.processes(), c.appliedLog.lastIndex()
	behind := func(p *process) bool { return p.machine.position().Index != last }
	return len(running) == c.voters && !slices.ContainsFunc(running, behind)
}

// checkSameState compares the stores of servers that have applied the same entries.
func (c *cluster) checkSameState() {
	synctest.Wait() // no server is in the middle of an entry
	type view struct{ server, data string }
	byIndex := map[uint64]view{}
	for _, p := range c.processes() {
		at, store := p.machine.position(), p.machine.State()
		_, entries := store.KVSList(nil, "")
		_, holders := store.SessionList(nil)
		text, err := json.Marshal([]any{at.Hash, entries, holders})
		must(err)
		if other, ok := byIndex[at.Index]; ok && other.data != string(text) {
			c.violation("the servers have different states at index %d:\n%s: %s\n%s: %s",
				at.Index, other.server, other.data, p.server.id, text)
		}
		byIndex[at.Index] = view{p.server.id, string(text)}
	}
}

// checkLeaderIsReplaced lets the disk of the leader of a healthy cluster hang, while a client wants to write.
func (c *cluster) checkLeaderIsReplaced() {
	time.Sleep(quietTime)
	c.within(writeLimit, "until a write in a healthy cluster", c.writeSucceeds(nil))
	leader := c.leader()
	if leader == nil {
		c.violation("a healthy cluster has lost its leader\n%s", c.describeServers())
	}
	(&fault{cluster: c, name: onlyLeaderHangs}).announce("%s", leader.server.id)
	together(
		func() { leader.server.disk.suffer(2*replaceLimit, diskFault{stall: forever}) },
		func() {
			time.Sleep(time.Microsecond)
			go c.write(leader.life, leader, input{kind: opPut, key: keys[0]})
			c.within(replaceLimit, "from a hang of the leader's disk to a write on another server", c.writeSucceeds(leader.server))
		},
	)
}

// quietTime is how long the last effects of faults can last, such as a heartbeat that waits on a dead connection.
const quietTime = 15 * time.Second

func (c *cluster) checkHistory() {
	if err := c.history.check(); err != nil {
		c.violation("%v", err)
	}
}

func (c *cluster) describeServers() string {
	var b strings.Builder
	for _, s := range c.allServers() {
		p := s.process()
		if p == nil {
			fmt.Fprintf(&b, "\t%s does not run\n", s.id)
			continue
		}
		r := p.Raft()
		fmt.Fprintf(&b, "\t%s: %s in term %d, log up to %d, committed %d, applied %+v, servers %v\n",
			s.id, r.State(), r.CurrentTerm(), r.LastIndex(), r.CommitIndex(), p.machine.position(), p.Servers())
	}
	return b.String()
}

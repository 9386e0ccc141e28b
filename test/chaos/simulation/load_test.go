package simulation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// The clients run on the machines of the servers, so they also reach a leader that is cut off. They do not wait for each other, and
// make no second attempt.

var (
	keys     = []string{"a", "b", "c", "d"}
	sessions = []string{"00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"}
)

const (
	clientTimeout = 10 * time.Second
	largeValue    = 3000 // bytes
)

// createSessions waits for the first leader, and creates the sessions that take the locks.
func (c *cluster) createSessions() {
	if !eventually(writeLimit, func() bool { return c.leader() != nil }) {
		c.violation("the servers have not founded a cluster within %s", writeLimit)
	}
	leader := c.leader()
	_, err := leader.Apply(leader.life, fsm.Register, &wire.RegisterRequest{Node: "client", Address: "127.0.0.1"})
	for _, id := range sessions {
		create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{ID: id, Node: "client"}}
		_, e := leader.Apply(leader.life, fsm.Session, create)
		err = errors.Join(err, e)
	}
	if err != nil {
		c.violation("a write has failed before the first fault: %v", err)
	}
	c.sessionsIndex = leader.LastIndex()
}

// steadyLoad starts operations until ctx ends.
func (c *cluster) steadyLoad(ctx context.Context) {
	for sleep.For(ctx, c.dice.between(c.heartbeatTimeout()/50, c.heartbeatTimeout())) {
		go c.operate()
	}
}

// burst starts n operations in a short time.
func (c *cluster) burst(n int) {
	for range n {
		go c.operate()
		time.Sleep(c.dice.between(100*time.Microsecond, 30*time.Millisecond))
	}
}

// operate does a random operation. Mostly it asks a leader, if there is one.
func (c *cluster) operate() {
	p := c.leader()
	if p == nil || c.dice.chance(0.05) {
		p = pick(c.dice, c.allServers()...).process()
	}
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(p.life, clientTimeout)
	defer cancel()
	key, session := pick(c.dice, keys...), pick(c.dice, sessions...)
	switch c.dice.IntN(10) {
	case 0, 1, 2:
		c.read(ctx, p, key)
	case 3, 4:
		c.write(ctx, p, input{kind: opPut, key: key})
	case 5:
		c.write(ctx, p, input{kind: opPut, key: keys[0]}, input{kind: opPut, key: keys[1]})
	case 6, 7:
		if seen, ok := c.read(ctx, p, key); ok {
			c.write(ctx, p, input{kind: opCAS, key: key, expected: seen})
		}
	case 8:
		c.write(ctx, p, input{kind: opLock, key: key, session: session})
	case 9:
		c.write(ctx, p, input{kind: opUnlock, key: key, session: session})
	}
}

// version is a key as it was read.
type version struct {
	content
	modifyIndex uint64
}

func readKey(f *fsm.FSM, key string) version {
	_, e := f.State().KVSGet(nil, key)
	if e == nil {
		return version{}
	}
	return version{content{writer: e.Flags, holder: e.Session}, e.ModifyIndex}
}

// read reads a key as ?consistent does.
func (c *cluster) read(ctx context.Context, p *process, key string) (seen version, ok bool) {
	op := c.history.begin(input{kind: opRead, key: key})
	ok = p.ReadyForConsistentReads() && p.VerifyLeader(ctx) == nil
	seen = readKey(p.machine.FSM, key)
	if !ok || !p.alive() {
		c.tally.count(groupOperations, "reads that failed")
		return version{}, false
	}
	c.history.succeed(op, output{content: seen.content})
	c.tally.count(groupOperations, "consistent reads")
	return seen, true
}

// write sends one request, which has a log entry for each input. It reports whether the request was acknowledged.
func (c *cluster) write(ctx context.Context, p *process, inputs ...input) bool {
	var ops []*operation
	var request severalWrites
	for _, in := range inputs {
		op := c.history.begin(in)
		ops = append(ops, op)
		padding := strings.Repeat(".", pick(c.dice, 0, 0, 0, 100, 100, 600, 600, largeValue))
		request = append(request, &wire.KVSRequest{Op: wire.KVOp(in.kind), DirEnt: wire.DirEntry{
			Key: in.key, Flags: op.number, Value: fmt.Appendf(nil, "%s%d;%s", valuePrefix, op.number, padding),
			Session: in.session, RaftIndex: wire.RaftIndex{ModifyIndex: in.expected.modifyIndex},
		}})
	}
	answer, err := p.Apply(ctx, fsm.KVS, request)
	outcomeKnown := err == nil || errors.Is(err, wire.ErrNoLeader)
	switch {
	case !p.alive() || !outcomeKnown:
		c.tally.count(groupOperations, "writes with an unknown outcome")
		return false
	case err != nil:
		c.history.refuse(ops)
		c.tally.count(groupOperations, "writes that were refused")
		return false
	}
	for _, op := range ops {
		c.history.succeed(op, output{conditionFailed: answer == false})
	}
	c.tally.count(groupOperations, "acknowledged writes")
	return true
}

// valuePrefix begins each value. The number of its operation follows, by which the applied log knows the entry.
const valuePrefix = "operation#"

// severalWrites is a request with several log entries, like those about which the leader decides (see fsm.Prepared).
type severalWrites []*wire.KVSRequest

// encode implements consensus.Config.Encode.
func (m *machine) encode(t fsm.MessageType, request any) (*fsm.Prepared, error) {
	writes, ok := request.(severalWrites)
	if !ok {
		return m.Encode(t, request)
	}
	all := &fsm.Prepared{}
	for _, w := range writes {
		one, err := m.Encode(t, w)
		if err != nil {
			return nil, err
		}
		all.Entries = append(all.Entries, one.Entries...)
	}
	return all, nil
}

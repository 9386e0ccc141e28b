package gossip

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file handles this node's own leave, forced leaves, and false reports that another member has left.

// lastJoinTimeout is how long leaveOnce waits for a running join. A join that is resolving a host name cannot be
// interrupted.
const lastJoinTimeout = 2 * time.Second

// leaveOnce leaves the pool. Serf ends each successful join with a join intent. If that intent came after the leave
// intent, other members would list this node as failed. So leaveOnce first makes a running join fail.
//
// memberlist panics in Leave if it has already stopped. That can happen at any time, because Serf stops by itself when
// it loses a name conflict. leaveOnce turns the panic into an error.
func (p *Pool) leaveOnce() (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("gossip: the %s pool stopped while this agent was leaving it (%v)", p.cfg.Kind, r)
		}
	}()
	close(p.leaveStarted)
	p.link.endOutgoing() // closes the stream of a running join
	select {
	case p.joinLock <- struct{}{}: // never released, so that no further join starts
	case <-time.After(lastJoinTimeout):
	}
	self := p.serf().LocalMember()
	self.Status = serf.StatusLeaving
	p.leaving.Store(&self)
	done := p.index.expectLeave(self.Name)
	defer done()
	return p.serf().Leave()
}

// Leave tells the other members that this node leaves. It waits until the message has had time to spread, or ctx is
// done. It may be called more than once.
func (p *Pool) Leave(ctx context.Context) error {
	done := make(chan error, 1)
	go func() { done <- p.leave() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Leaving reports whether this node is leaving the pool, or has left it.
func (p *Pool) Leaving() bool {
	s := p.serf().State()
	return s == serf.SerfLeaving || s == serf.SerfLeft
}

// ForceLeave marks a failed member as left. A member that is alive refutes the leave, and stays. A member that has just stopped is
// marked as left when its failure is detected. The error is ErrNoMember if the name is unknown.
func (p *Pool) ForceLeave(node string) error { return p.forceLeave(node, p.serf().RemoveFailedNode) }

// Prune is like ForceLeave, and also removes the member from the list.
func (p *Pool) Prune(node string) error {
	return p.forceLeave(node, func(node string) error {
		if p.isAlive(node) { // Serf would prune even a live member
			return p.serf().RemoveFailedNode(node)
		}
		return p.serf().RemoveFailedNodePrune(node)
	})
}

func (p *Pool) forceLeave(node string, remove func(node string) error) error {
	if !slices.ContainsFunc(p.MembersNamed(node), func(m Member) bool { return m.Name == node }) {
		return ErrNoMember
	}
	done := p.index.expectLeave(node)
	defer done()
	defer p.saveRemoteServers() // a crash must not undo the command
	defer p.awaitIndex()
	return remove(node)
}

// leaveVerifiers is how many members check that a member has really left.
const leaveVerifiers = 3

// verifyLeave starts a push/pull with a member that is reported to have left. If the member is alive, it learns of the
// false leave and refutes it. Otherwise it would learn of it only in the next regular push/pull, half a minute later.
func (p *Pool) verifyLeave(m Member) {
	if m.Name == p.cfg.name() {
		return
	}
	// Every server checks a server: there are few servers, and the leader needs the right status.
	bothAreServers := p.cfg.Server && isServer(m)
	if !bothAreServers && !p.inRandomSample(leaveVerifiers) {
		return
	}
	p.link.joins.Add(1) // suppresses the warning about a failed exchange if the member has really left
	defer p.link.joins.Add(-1)
	p.pushPull(m)
}

// restoreIfAlive adds a member that Serf has reaped back to Serf's list, if the member is alive. It builds its own
// memberlist.Node, because memberlist may change its nodes at any time.
func (p *Pool) restoreIfAlive(m Member) {
	if !p.isAlive(m.Name) {
		return
	}
	p.warn("restore", "a member was forgotten although it is alive: it was added again", "member", m.Name)
	defer p.awaitIndex()
	p.serfEvents.NotifyJoin(&memberlist.Node{
		Name: m.Name, Addr: m.Addr, Port: m.Port, Meta: encodeTags(m.Tags),
		PMin: m.ProtocolMin, PMax: m.ProtocolMax, PCur: m.ProtocolCur,
		DMin: m.DelegateMin, DMax: m.DelegateMax, DCur: m.DelegateCur,
	})
}

package gossip

import (
	"bufio"
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"lictor/internal/sleep"
)

// This file restores the contact with members. A loop starts the push/pulls that reconnectplan.go asks for. Callers can also test
// and restore the contact with single members.

// keepConnected runs until the pool stops. Each attempt has its own goroutine, because a member that is down costs a timeout, and
// must not delay the attempts for other reasons.
func (p *Pool) keepConnected() {
	var schedule reconnectSchedule
	var running [numReconnectReasons]atomic.Bool
	openedAt := time.Now()
	tick := time.NewTimer(sleep.Jitter(reconnectInterval, 0, 1)) // so that members that start together do not act together
	defer tick.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-p.encryptionChanges:
			p.loops.Go(func() { p.reconnectFor(encryptionChanged) })
			continue
		case <-tick.C:
			tick.Reset(sleep.Aligned(reconnectInterval))
		}
		facts := reconnectFacts{
			age: time.Since(openedAt), numAlive: p.NumAlive(), isServer: p.cfg.Server, isSimulation: p.cfg.Simulation != nil,
			mustAnnounceJoin: p.mustAnnounceJoin.Load(), announcedJoin: p.announcedJoin.Load(),
		}
		for r := range running {
			facts.running[r] = running[r].Load()
		}
		for _, r := range schedule.due(facts) {
			if members := p.membersFor(r); len(members) > 0 {
				running[r].Store(true)
				p.loops.Go(func() {
					defer running[r].Store(false)
					p.contact(r, members)
				})
			}
		}
	}
}

// noteEncryptionChange makes keepConnected try failed members at once.
func (p *Pool) noteEncryptionChange() {
	sleep.Wake(p.encryptionChanges)
}

// reconnectFor makes one attempt, and waits for its end.
func (p *Pool) reconnectFor(r reconnectReason) { p.contact(r, p.membersFor(r)) }

// membersFor returns the members for one attempt.
func (p *Pool) membersFor(r reconnectReason) []Member {
	switch {
	case p.Leaving():
		return nil
	case r == serversFailed: // an idle client gets here, and must not copy the whole list
		return r.whomToContact(p.shuffledOthers(p.ServerMembers()), p.inRandomSample)
	}
	return r.whomToContact(p.shuffledOthers(p.Members()), p.inRandomSample)
}

// contact does a push/pull with one member after the other.
func (p *Pool) contact(r reconnectReason, members []Member) {
	for _, m := range members {
		switch r {
		case listsDiffer, serversFailed:
			if p.pushPull(m) {
				return // one member is enough, because gossip carries the news to the others
			}
		case encryptionChanged:
			p.pushPullWithIntent(m)
		case joinUnannounced:
			wasRequested := p.mustAnnounceJoin.Swap(false) // first, because a request during the push/pull needs another intent
			if !p.pushPullWithIntent(m) && wasRequested {
				p.mustAnnounceJoin.Store(true)
			}
		}
	}
}

// pushPull exchanges member lists with m, and reports whether m has answered.
func (p *Pool) pushPull(m Member) bool {
	// memberlist has no method for a single push/pull. Its Join does exactly that, if the other member is already known.
	_, err := p.serf().Memberlist().Join([]string{memberAddr(m)})
	p.logPushPull(m, err)
	return err == nil
}

// pushPullWithIntent is like pushPull. It also broadcasts a join intent, and has to wait for other joins.
func (p *Pool) pushPullWithIntent(m Member) bool {
	// Serf's Join calls memberlist's Join, and then broadcasts the intent. This node is already a member, so it must
	// still accept the user events that were sent before this call.
	_, err := p.joinSerf([]string{memberAddr(m)}, deliverOldEvents)
	p.logPushPull(m, err)
	return err == nil
}

func (p *Pool) logPushPull(m Member, err error) {
	if err != nil {
		p.log.Debug("could not exchange member lists", "member", m.Name, "error", oneLineError{err})
	}
}

// The exported methods below are for callers that know of members from
// another source than gossip, such as a server with its Raft configuration.

// Answers reports whether the agent with the name, address and port of m answers a ping, whatever its status is. An
// empty name matches every agent. Like memberlist, Answers falls back to TCP if the UDP ping gets no answer, and takes
// one probe interval at most. Gossip messages are piggybacked on the ping and its answer.
func (p *Pool) Answers(m Member) bool {
	deadline := time.Now().Add(p.memberlistConfig.ProbeInterval)
	return p.AnswersOverUDP(m) || p.answersOverTCP(addrPort(&m), m.Name, deadline)
}

// AnswersOverUDP is like Answers, but opens no connection. It takes one probe timeout at most.
func (p *Pool) AnswersOverUDP(m Member) bool {
	_, err := p.serf().Memberlist().Ping(m.Name, net.UDPAddrFromAddrPort(addrPort(&m)))
	return err == nil
}

// AnswersOverTCP is like AnswersOverUDP, for networks that drop UDP.
func (p *Pool) AnswersOverTCP(m Member) bool {
	return p.answersOverTCP(addrPort(&m), m.Name, time.Now().Add(p.memberlistConfig.ProbeTimeout))
}

// answersOverTCP is the part of Answers that sends a ping over a stream.
func (p *Pool) answersOverTCP(addr netip.AddrPort, name string, deadline time.Time) bool {
	timeLeft := time.Until(deadline)
	if timeLeft <= 0 {
		return false
	}
	c, err := p.link.DialAddressTimeout(memberlist.Address{Addr: addr.String()}, timeLeft)
	if err != nil {
		return false
	}
	defer c.Close()
	c.SetDeadline(deadline)
	if _, err := c.Write(message(msgPing, pingMsg{Node: name})); err != nil {
		return false
	}
	var kind [1]byte
	_, err = c.Read(kind[:])
	return err == nil && kind[0] == msgAck
}

// Reconnect does a push/pull with the agent at the address and port of m, and then announces to all members that this
// node has joined. Unlike Join, it does not wait for other joins. If ctx is done first, the push/pull continues in the
// background.
func (p *Pool) Reconnect(ctx context.Context, m Member) error {
	if p.Leaving() {
		return errLeaving
	}
	done := make(chan error, 1)
	go func() {
		_, err := p.serf().Memberlist().Join([]string{addrPort(&m).String()})
		if err == nil {
			p.mustAnnounceJoin.Store(true)
		}
		done <- err
	}()
	select {
	case err := <-done:
		if err != nil {
			return p.explainJoin(err)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Withdrawn reports whether this node is outside the pool on purpose: it is leaving or has left, or it had left before
// the agent started and has not joined since.
func (p *Pool) Withdrawn() bool {
	hasJoined := p.joined.first.Load() != nil
	staysOut := p.hadLeft && !hasJoined
	return staysOut || p.Leaving()
}

// hadLeft reports whether Serf's snapshot says that this node has left, and has met no other member since. With
// RejoinAfterLeave an earlier leave is ignored, so the result is false.
func (c Config) hadLeft() (left bool) {
	if c.RejoinAfterLeave {
		return false
	}
	f, err := os.Open(c.SnapshotPath)
	if err != nil {
		return false
	}
	defer f.Close()
	// The snapshot is a log, in which Serf appends "leave" when this node leaves, and "alive: NAME ADDRESS" when a member
	// joins.
	for lines := bufio.NewScanner(f); lines.Scan(); {
		member, isAlive := strings.CutPrefix(lines.Text(), "alive: ")
		switch {
		case lines.Text() == "leave":
			left = true
		case isAlive && !strings.HasPrefix(member, c.name()+" "):
			left = false
		}
	}
	return left
}

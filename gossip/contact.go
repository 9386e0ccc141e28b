package gossip

import (
	"bufio"
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file lets a caller test and restore the contact with single members. It is for callers that know of members from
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

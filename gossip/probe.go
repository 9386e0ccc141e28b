package gossip

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// This file tests what a member's gossip port accepts. The test is called a Probe, and is not memberlist's probe for failed
// members. It sends memberlist's own pings, which change nothing at the member. Each ping names the member that it is for, so
// that no other member answers it.

// Outcome is the result of one ping of a Probe. The values are texts for people. Programs
// compare them with the constants.
type Outcome string

const (
	NotSent           Outcome = "not sent" // this pool has no key to send it with
	Ignored           Outcome = "ignored"  // nothing came back
	Refused           Outcome = "refused"  // the member sent an error, or closed the stream
	AnsweredPlain     Outcome = "answered in plaintext"
	AnsweredEncrypted Outcome = "answered encrypted"
	// AnsweredUnknown is an answer that this pool cannot decrypt.
	AnsweredUnknown   Outcome = "answered under a key unknown here"
	AnsweredOtherwise Outcome = "not gossip" // the reply was not an answer of memberlist
	Unreachable       Outcome = "unreachable"
)

// Answered reports whether the member accepted the ping.
func (o Outcome) Answered() bool { return o == AnsweredPlain || o == AnsweredEncrypted }

// Pings are the outcomes over one transport.
type Pings struct {
	Plain    Outcome // in plaintext
	OtherKey Outcome // encrypted with a key that no member has
	Key      Outcome // encrypted with the pool's primary key
	// AnswerKey is the fingerprint of the key that encrypted the answer to Key.
	AnswerKey string
	// Detail is the system's error if the member was unreachable, otherwise "".
	Detail string
}

// ProbeResult is how a member's gossip port reacted to the pings of a Probe.
//
// An answer proves that the member accepted the ping, because it repeats the ping's random
// number, and only holders of the key can read an encrypted ping. An ignored ping proves
// something only if another ping was answered over the same transport.
type ProbeResult struct {
	Addr     netip.AddrPort
	UDP, TCP Pings
}

// Limits of a Probe.
const (
	probeTries = 3        // how often each ping is sent over UDP, at most
	probeBytes = 64 << 10 // largest size of an answer
)

// How long a Probe waits.
const (
	probeInterval = 300 * time.Millisecond // for an answer over UDP, before the next try
	probeGrace    = 300 * time.Millisecond // for more answers after the last one
	probeUDP      = 2 * time.Second        // for the first answer
	probeTCP      = 3 * time.Second        // for one stream
)

// Probe tests whether m's gossip port accepts plaintext, another key, and this pool's key,
// over UDP and TCP. It takes at most six seconds. It changes nothing at m, but m logs what
// it refuses. The pool's key is never sent.
func (p *Pool) Probe(ctx context.Context, m Member) ProbeResult {
	pr := p.prober(m)
	r := ProbeResult{Addr: pr.to}
	if !pr.to.IsValid() || pr.to.Port() == 0 {
		r.UDP = unreachable("the member has no usable address")
		r.TCP = r.UDP
		return r
	}
	var wg sync.WaitGroup
	wg.Go(func() { r.UDP = pr.udp(ctx) })
	wg.Go(func() { r.TCP = pr.tcp(ctx) })
	wg.Wait()
	return r
}

func (p *Pool) prober(m Member) prober {
	return prober{
		to: addrPort(&m), node: m.Name, from: p.cfg.name(), local: p.cfg.Bind.Addr(),
		keys: p.link.encryption.Load().keys, network: cmp.Or[probeNetwork](p.cfg.probes, hostNetwork{}),
	}
}

// prober runs one Probe.
type prober struct {
	to         netip.AddrPort
	node, from string     // the names of the tested member and of this node
	local      netip.Addr // source address of the pings; invalid or unspecified means any
	keys       *keys      // of the pool; if nil, the ping for Pings.Key is not sent
	network    probeNetwork
}

func unreachable(detail string) Pings {
	return Pings{Unreachable, Unreachable, Unreachable, "", detail}
}

// attempt is one ping of a Probe, and its outcome.
type attempt struct {
	seq     uint32
	seal    *keys // to encrypt the ping; nil for plaintext
	outcome Outcome
	key     string // fingerprint of the key that encrypted the answer
}

const (
	// The kinds of pings, as indexes into the result of attempts.
	tryPlain = iota
	tryOther
	tryKey
	pingKinds
)

// attempts returns the pings for one transport, each with a different sequence number. The ping that the member should
// answer is the last one. When its answer arrives, the member has already seen the other two pings.
func (p prober) attempts() (a [pingKinds]attempt) {
	var seqs [4 * pingKinds]byte
	for distinct := false; !distinct; {
		rand.Read(seqs[:])
		for i := range a {
			a[i].seq, a[i].outcome = binary.BigEndian.Uint32(seqs[4*i:]), Ignored
		}
		distinct = a[0].seq != a[1].seq && a[1].seq != a[2].seq && a[0].seq != a[2].seq
	}
	a[tryOther].seal, a[tryKey].seal = wrongKey, p.keys
	if p.keys == nil {
		a[tryKey].outcome = NotSent
	}
	return a
}

func pingsOf(a [pingKinds]attempt, detail string) Pings {
	return Pings{a[tryPlain].outcome, a[tryOther].outcome, a[tryKey].outcome, a[tryKey].key, detail}
}

// udp sends the pings over one socket, in probeTries rounds. A round ends when the ping under the pool's key is answered, so that
// ping is sent in each round.
func (p prober) udp(ctx context.Context) Pings {
	pings := p.attempts()
	// The socket is not connected, because a member with several addresses may answer from
	// another one.
	conn, err := p.network.listenPacket(p.source())
	if err != nil {
		return unreachable(errorCause(err))
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()

	var packets [pingKinds][]byte
	for i, planned := range pings {
		ping := encodePing(planned.seq, p.node, p.from)
		switch {
		case planned.outcome == NotSent:
		case planned.seal == nil:
			packets[i] = ping
		default:
			packets[i] = planned.seal.sealProbe(nil, ping, nil)
		}
	}
	reader := answerReader{prober: p, conn: conn, pings: &pings, buf: make([]byte, probeBytes)}
	start, sendFailure := time.Now(), ""
	for round := 0; round < probeTries && ctx.Err() == nil; round++ {
		for i, packet := range packets {
			if packet == nil || (i != tryKey && pings[i].outcome.Answered()) {
				continue
			}
			if _, err := conn.WriteToUDPAddrPort(packet, p.to); err != nil {
				sendFailure = errorCause(err)
			}
		}
		reader.awaitKeyedAnswer(ctx, time.Now().Add(probeInterval))
	}
	// Wait for the first answer, and then for a grace period: only then does the silence
	// after another ping mean that it was ignored.
	for end := start.Add(probeUDP); reader.answeredAt.IsZero() && time.Now().Before(end) && ctx.Err() == nil; {
		reader.awaitKeyedAnswer(ctx, time.Now().Add(probeInterval))
	}
	for end := reader.answeredAt.Add(probeGrace); time.Now().Before(end) && ctx.Err() == nil; {
		reader.awaitKeyedAnswer(ctx, end)
	}
	// A failed send is reported only if the member has answered neither ping that it could accept.
	if sendFailure != "" && !pings[tryPlain].outcome.Answered() && !pings[tryKey].outcome.Answered() {
		return unreachable(sendFailure)
	}
	return pingsOf(pings, "")
}

// answerReader reads the answers to the pings of one socket.
type answerReader struct {
	prober
	conn       probeSocket
	pings      *[pingKinds]attempt
	buf        []byte
	answeredAt time.Time // when the latest answer came; zero if there is none
}

// awaitKeyedAnswer reads answers until one is for the ping under the pool's key, or until the deadline.
func (l *answerReader) awaitKeyedAnswer(ctx context.Context, deadline time.Time) {
	for answered := (*attempt)(nil); answered != &l.pings[tryKey]; {
		l.conn.SetReadDeadline(deadline)
		if ctx.Err() != nil {
			return
		}
		n, from, err := l.conn.ReadFromUDPAddrPort(l.buf)
		if err != nil {
			// Some systems report a closed port as a read error. Wait out the time, because an answer may still come.
			if !isTimeout(err) {
				select {
				case <-ctx.Done():
				case <-time.After(time.Until(deadline)):
				}
			}
			return
		}
		if answered = l.handleDatagram(l.buf[:n], from); answered != nil {
			l.answeredAt = time.Now()
		}
	}
}

// handleDatagram processes one datagram, and returns the ping that it acknowledges, or nil. Any other datagram is recorded
// only if it comes from the member's address, because any host can send to the socket.
func (l *answerReader) handleDatagram(packet []byte, from netip.AddrPort) *attempt {
	plain, key := l.open(packet, nil)
	reply := parseReply(plain)
	for i := range l.pings {
		if t := &l.pings[i]; reply.acked && t.outcome != NotSent && t.seq == reply.seq {
			t.recordAnswer(key)
			return t
		}
	}
	// The datagram acknowledges no ping. Record it for the ping that the member was most likely to answer: the one under the
	// pool's key, or the plaintext one if the pool has no key.
	t := &l.pings[tryKey]
	if t.outcome == NotSent {
		t = &l.pings[tryPlain]
	}
	if t.outcome == Ignored && netip.AddrPortFrom(from.Addr().Unmap(), from.Port()) == l.to {
		t.outcome = AnsweredOtherwise
	}
	return nil
}

// recordAnswer records the answer to a ping. key is the fingerprint of the key that encrypted the answer, or "" for plaintext.
// Only the first answer is recorded: a ping that was sent again may get a second one.
func (t *attempt) recordAnswer(key string) {
	if t.outcome.Answered() {
		return
	}
	t.outcome, t.key = AnsweredPlain, key
	if key != "" {
		t.outcome = AnsweredEncrypted
	}
}

// source returns the address that the pings come from. It is the pool's own address, in case the member allows only certain
// addresses. The result is the zero Addr, for any address, if the pool is bound to all addresses or to one of another IP
// version.
func (p prober) source() netip.Addr {
	if !p.local.IsValid() || p.local.IsUnspecified() || p.local.Unmap().Is4() != p.to.Addr().Is4() {
		return netip.Addr{}
	}
	return p.local.Unmap()
}

// tcp sends the pings over one stream, for as long as the member keeps it open. A strict member does that to the end, unless it runs
// Consul. Each remaining ping gets a stream of its own.
func (p prober) tcp(ctx context.Context) Pings {
	a := p.attempts()
	pings := a[:]
	if a[tryKey].outcome == NotSent {
		pings = a[:tryKey]
	}
	var details [pingKinds]string
	var decided int
	decided, details[tryPlain] = p.stream(ctx, pings)
	var wg sync.WaitGroup
	for i := decided; i < len(pings); i++ {
		wg.Go(func() { _, details[i] = p.stream(ctx, pings[i:i+1]) })
	}
	wg.Wait()
	return pingsOf(a, cmp.Or(details[tryPlain], details[tryKey]))
}

// stream sends pings over one stream, each after the answer to the one before. It returns how many of them have their outcome, at
// least one. If the member is unreachable, it also returns the cause.
func (p prober) stream(ctx context.Context, pings []attempt) (decided int, detail string) {
	ctx, cancel := context.WithTimeout(ctx, probeTCP)
	defer cancel()
	var from *net.TCPAddr
	if s := p.source(); s.IsValid() {
		from = net.TCPAddrFromAddrPort(netip.AddrPortFrom(s, 0))
	}
	conn, err := p.network.Dial(ctx, from, p.to.String(), probeTCP)
	if err != nil {
		for i := range pings {
			pings[i].outcome = Unreachable
		}
		return len(pings), errorCause(err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	for i := range pings {
		t, source := &pings[i], p.from
		if i+1 < len(pings) {
			source = morePingsFollow
		}
		frame := encodePing(t.seq, p.node, source)
		if t.seal != nil {
			header := frameFor(frame)
			frame = t.seal.sealProbe(header, frame, header[:frameHeader:frameHeader])
		}
		answer, err := exchangeFrame(conn, frame)
		if i > 0 && !isEncryptedFrame(answer) { // the member may have closed the stream before this ping
			return i, ""
		}
		p.recordStreamAnswer(t, frame, answer, err)
		if t.outcome.Answered() || !isEncryptedFrame(answer) {
			return i + 1, ""
		}
	}
	return len(pings), ""
}

// exchangeFrame sends a ping, and returns the answer: one encrypted message, or else all that comes until the stream ends.
func exchangeFrame(conn net.Conn, ping []byte) ([]byte, error) {
	if _, err := conn.Write(ping); err != nil {
		return nil, err
	}
	answer := &io.LimitedReader{R: conn, N: frameHeader}
	head, err := io.ReadAll(answer)
	if len(head) < frameHeader {
		return head, err
	}
	if answer.N = probeBytes; head[0] == msgEncrypted {
		answer.N = min(probeBytes, int64(binary.BigEndian.Uint32(head[1:])))
	}
	rest, err := io.ReadAll(answer)
	return append(head, rest...), err
}

// recordStreamAnswer sets the outcome of a ping from the results of exchangeFrame.
func (p prober) recordStreamAnswer(t *attempt, ping, answer []byte, err error) {
	answer, key := p.openStream(answer)
	reply := parseReply(answer)
	switch {
	case len(answer) == 0 && isTimeout(err):
		t.outcome = Ignored
	case len(answer) == 0:
		t.outcome = Refused
	case reply.acked && reply.seq == t.seq:
		t.recordAnswer(key)
	case reply.refusal:
		t.outcome = Refused
	case key == "" && isEncryptedFrame(answer) && !bytes.Equal(answer, ping): // an echo of the ping is no answer
		t.outcome = AnsweredUnknown
	default:
		t.outcome = AnsweredOtherwise
	}
}

// errorCause returns the text of a network error without the addresses in it.
func errorCause(err error) string {
	switch errno, isErrno := errors.AsType[syscall.Errno](err); {
	case isErrno:
		return errno.Error()
	case isTimeout(err):
		return "no answer in time"
	}
	return err.Error()
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// open decrypts a message and returns the fingerprint of its key. If no key fits, it returns the message as it is, and "".
func (p prober) open(ciphertext, aad []byte) (msg []byte, key string) {
	if p.keys != nil {
		if plain, used, err := p.keys.open(ciphertext, aad); err == nil {
			return plain, Fingerprint(used)
		}
	}
	return ciphertext, ""
}

// isEncryptedFrame reports whether b is one complete encrypted message of a stream.
func isEncryptedFrame(b []byte) bool {
	return len(b) >= frameHeader+sealOverhead && b[0] == msgEncrypted && b[frameHeader] == sealVersion &&
		uint64(binary.BigEndian.Uint32(b[1:])) == uint64(len(b)-frameHeader)
}

// openStream is like open, for the message of a stream.
func (p prober) openStream(b []byte) (msg []byte, key string) {
	if isEncryptedFrame(b) {
		if plain, key := p.open(b[frameHeader:], b[:frameHeader]); key != "" {
			return plain, key
		}
	}
	return b, ""
}

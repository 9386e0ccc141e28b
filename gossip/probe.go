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
	"slices"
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

// Limits of a Probe. Over TCP it sends each ping once.
const (
	probeTries = 3        // how often each ping is sent over UDP, at most
	probeBytes = 64 << 10 // largest size of an answer
)

// How long a Probe waits.
const (
	probeInterval = 300 * time.Millisecond // between tries over UDP
	probeGrace    = 300 * time.Millisecond // for more answers after the first one
	probeUDP      = 2 * time.Second        // in total
	probeTCP      = 3 * time.Second        // in total
)

// Probe tests whether m's gossip port accepts plaintext, another key, and this pool's key,
// over UDP and TCP. It takes at most three seconds. It changes nothing at m, but m logs what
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

// udp sends the pings over one socket, in up to probeTries rounds.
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
			if packet == nil || pings[i].outcome.Answered() {
				continue
			}
			if _, err := conn.WriteToUDPAddrPort(packet, p.to); err != nil {
				sendFailure = errorCause(err)
			}
		}
		reader.readUntil(ctx, start.Add(time.Duration(round+1)*probeInterval))
	}
	// Wait for the first answer, and then for a grace period: only then does the silence
	// after another ping mean that it was ignored.
	for end := start.Add(probeUDP); reader.firstAnswerAt.IsZero() && time.Now().Before(end) && ctx.Err() == nil; {
		reader.readUntil(ctx, time.Now().Add(probeInterval))
	}
	if !reader.firstAnswerAt.IsZero() {
		reader.readUntil(ctx, reader.firstAnswerAt.Add(probeGrace))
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
	conn          probeSocket
	pings         *[pingKinds]attempt
	buf           []byte
	firstAnswerAt time.Time // when the first answer came; zero if there is none
}

// readUntil reads answers until the deadline, or until all pings have been answered.
func (l *answerReader) readUntil(ctx context.Context, deadline time.Time) {
	isPending := func(t attempt) bool { return t.outcome != NotSent && !t.outcome.Answered() }
	for slices.ContainsFunc(l.pings[:], isPending) {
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
		if isAnswer := l.handleDatagram(l.buf[:n], from); isAnswer && l.firstAnswerAt.IsZero() {
			l.firstAnswerAt = time.Now()
		}
	}
}

// handleDatagram processes one datagram, and reports whether it acknowledges a ping. Any other datagram is recorded
// only if it comes from the member's address, because any host can send to the socket.
func (l *answerReader) handleDatagram(packet []byte, from netip.AddrPort) bool {
	plain, key := l.open(packet, nil)
	reply := parseReply(plain)
	for i := range l.pings {
		if t := &l.pings[i]; reply.acked && t.outcome != NotSent && t.seq == reply.seq {
			t.recordAnswer(key)
			return true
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
	return false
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

// tcp sends each ping over its own stream.
func (p prober) tcp(ctx context.Context) Pings {
	ctx, cancel := context.WithTimeout(ctx, probeTCP)
	defer cancel()
	a := p.attempts()
	var details [pingKinds]string
	var wg sync.WaitGroup
	for i := range a {
		if a[i].outcome != NotSent {
			wg.Go(func() { details[i] = p.stream(ctx, &a[i]) })
		}
	}
	wg.Wait()
	return pingsOf(a, cmp.Or(details[tryPlain], details[tryKey]))
}

// stream sends one ping over TCP, and sets t.outcome. memberlist closes the stream after its answer. If the member is
// unreachable, stream returns the cause.
func (p prober) stream(ctx context.Context, t *attempt) (detail string) {
	var from *net.TCPAddr
	if s := p.source(); s.IsValid() {
		from = net.TCPAddrFromAddrPort(netip.AddrPortFrom(s, 0))
	}
	conn, err := p.network.Dial(ctx, from, p.to.String(), probeTCP)
	if err != nil {
		t.outcome = Unreachable
		return errorCause(err)
	}
	defer conn.Close()
	if end, ok := ctx.Deadline(); ok {
		conn.SetDeadline(end)
	}
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	frame := encodePing(t.seq, p.node, p.from)
	if t.seal != nil {
		header := frameFor(frame)
		frame = t.seal.sealProbe(header, frame, header[:frameHeader:frameHeader])
	}
	if _, err := conn.Write(frame); err != nil {
		t.outcome = Refused
		return ""
	}
	answer, err := io.ReadAll(io.LimitReader(conn, probeBytes))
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
	case key == "" && isEncryptedFrame(answer) && !bytes.Equal(answer, frame): // an echo of the ping is no answer
		t.outcome = AnsweredUnknown
	default:
		t.outcome = AnsweredOtherwise
	}
	return ""
}

// errorCause returns the text of a network error without the addresses in it.
func errorCause(err error) string {
	var errno syscall.Errno
	switch {
	case errors.As(err, &errno):
		return errno.Error()
	case isTimeout(err):
		return "no answer in time"
	}
	return err.Error()
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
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

package gossip

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"sync"
	"time"

	"lictor/internal/limit/connlimit"
	"lictor/tlsutil"
)

// stream is one TCP exchange. memberlist reads and writes plaintext messages, and the stream encrypts and decrypts them
// with the pool's current encryption settings, even if they have changed since the stream was opened. An exchange has one
// message in each direction (but see refuseProbe), and memberlist writes a message with a single Write. A stream has one
// reader and one writer.
type stream struct {
	net.Conn
	in       *bufio.Reader // reads Conn
	link     *link
	peer     netip.Addr
	quotaKey quotaKey
	incoming bool

	body         io.Reader // the unread rest of the message; nil before the first Read
	receiveErr   error     // why the message could not be received
	plainBytes   int64     // bytes of plaintext that were read
	refusedPings int       // of a Probe
	releaseOnce  sync.Once // makes Close release the stream's quota only once
}

// maxSmallMessage is the room for a ping or a refusal, in bytes. Each arrives in one piece.
const maxSmallMessage = 1024

func newStream(l *link, c net.Conn, key quotaKey, dir tlsutil.Direction) *stream {
	return &stream{
		Conn: c, in: bufio.NewReaderSize(c, maxSmallMessage), link: l,
		peer: connlimit.AddrPort(c.RemoteAddr()).Addr(), quotaKey: key, incoming: dir == tlsutil.Incoming,
	}
}

// Errors of streams. They are also sent to the peer, and have the texts of memberlist's
// errors, which errorReasons explains.
var (
	errNoKeyHere = errors.New("remote state is encrypted and encryption is not configured")
	errPlaintext = errors.New("encryption is configured but remote state is not encrypted")
	errLabel     = errors.New("discarding stream with unacceptable label")
)

// errNotGossip means that the peer speaks another protocol, such as HTTP. No key or setting would help, so it is no Trouble.
var errNotGossip = errors.New("what the peer sends is not gossip")

// Write sends one message.
func (s *stream) Write(b []byte) (int, error) {
	out := b
	if e := s.link.encryption.Load(); e.encrypts() {
		out = e.keys.sealFrame(b)
	}
	if _, err := s.Conn.Write(out); err != nil {
		return 0, err
	}
	return len(b), nil
}

// Read reads the message, decrypted. The first call also updates link.faults, the record of why gossip with a peer fails.
func (s *stream) Read(b []byte) (int, error) {
	if s.body == nil && s.receiveErr == nil {
		s.body, s.receiveErr = s.receive()
		switch {
		case s.incoming: // receive has reported a refusal already
		case s.receiveErr == nil:
			s.link.faults.answered(s.peer)
		default:
			s.link.reportFailedStream(refuser{connlimit.AddrPort(s.RemoteAddr()), s.hasManagedMark()}, s.receiveErr)
		}
	}
	if s.receiveErr != nil {
		return 0, s.receiveErr
	}
	return s.body.Read(b)
}

// receive returns a reader for the message. It reads an encrypted message completely. A
// plaintext message ends with the stream.
func (s *stream) receive() (io.Reader, error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(s.in, head[:1]); err != nil {
		return nil, err
	}
	switch {
	case head[0] == msgLabel:
		return nil, s.refuse(refusedLabel, reasonLabel, errLabel, s.readLabel())
	case !s.mayBeginWith(head[0]):
		return nil, errNotGossip
	case head[0] == msgPing && s.incoming:
		return s.readPing()
	case head[0] == msgError && !s.incoming: // the peer's refusal may be plaintext: it is only shown to the operator
		return nil, remoteError(s.in)
	case head[0] != msgEncrypted && s.link.encryption.Load().refusesPlaintext():
		return nil, s.refuse(refusedPlain, reasonPlain, errPlaintext)
	case head[0] == msgEncrypted:
		return s.readEncrypted(head)
	default: // plaintext, which the pool accepts
		s.link.counts.add(plainStream, s.peer)
	}
	return filterStream(io.MultiReader(bytes.NewReader(head[:1]), plaintextReader{s}), s.link.onMemberEntry, s.link.logImpossibleClaim)
}

// mayBeginWith reports whether a byte is the type of a message that memberlist may send to this end of the stream.
func (s *stream) mayBeginWith(kind byte) bool {
	switch kind {
	case msgAck, msgPushPull, msgCompressed, msgEncrypted, msgError:
		return true
	}
	return s.incoming && kind < msgError
}

// hasManagedMark reports whether managedMark is all that has come after the peer's refusal. It does not block.
func (s *stream) hasManagedMark() bool {
	rest, _ := s.in.Peek(s.in.Buffered())
	return len(rest) == 1 && rest[0] == managedMark
}

// readLabel reads the rest of a label, the prefix with which memberlist can tell clusters apart. The text reasonLabel quotes the result.
func (s *stream) readLabel() string {
	head := [2 + math.MaxUint8]byte{msgLabel}
	if _, err := io.ReadFull(s.in, head[1:2]); err != nil {
		return labelIn(nil)
	}
	n, _ := io.ReadFull(s.in, head[2:2+int(head[1])])
	return labelIn(head[:2+n])
}

// readPing reads a plaintext ping, which arrives in one piece. The ping of a Probe is counted as a probe, not as plaintext
// gossip. A Probe (Pool.Probe) is Lictor's test of which encryption a member accepts. It is not memberlist's probe for failed
// members.
func (s *stream) readPing() (io.Reader, error) {
	msg := make([]byte, 1, maxSmallMessage)
	msg[0] = msgPing
	n, err := s.in.Read(msg[1:cap(msg)])
	if err != nil {
		return nil, err
	}
	msg = msg[:1+n]
	refuses := s.link.encryption.Load().refusesPlaintext()
	switch {
	case isProbe(msg):
		s.link.counts.add(probed, s.peer)
		if refuses {
			return s.refuseProbe(errPlaintext, bytes.Contains(msg, []byte(morePingsFollow)))
		}
	case refuses:
		return nil, s.refuse(refusedPlain, reasonPlain, errPlaintext)
	default:
		s.link.counts.add(plainStream, s.peer)
	}
	return io.MultiReader(bytes.NewReader(msg), plaintextReader{s}), nil
}

// refuseProbe refuses a ping of a Probe. If more pings follow, it receives the next message like the first one of a new stream, which
// saves the prober a connection. That needs an encrypted refusal, because a plaintext message ends only with its stream.
func (s *stream) refuseProbe(err error, moreFollow bool) (io.Reader, error) {
	s.Write(errorMessage(err.Error()))
	if s.refusedPings++; moreFollow && s.refusedPings < pingKinds && s.link.encryption.Load().encrypts() {
		return s.receive()
	}
	return nil, io.EOF
}

// readEncrypted reads and decrypts a whole encrypted message. head has its first byte. Without keys, it reads only a message that
// is small enough to be the ping of Pool.Probe, the encryption test. That ping must not be counted as gossip under a wrong key.
func (s *stream) readEncrypted(head [frameHeader]byte) (io.Reader, error) {
	enc := s.link.encryption.Load()
	if _, err := io.ReadFull(s.in, head[1:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[1:])
	if enc.keys == nil && n > probeBytes {
		return nil, s.refuse(refusedKey, reasonNoKey, errNoKeyHere)
	}
	if n > maxFrame {
		return nil, fmt.Errorf("a message of %d bytes is larger than the limit of %d", n, maxFrame)
	}
	ciphertext, err := s.link.readWithinQuota(s.in, s.quotaKey, int64(n))
	if err != nil {
		return nil, err
	}
	plain, err := enc.open(ciphertext, head[:], s.origin())
	switch {
	case err == nil:
	case isWrongKeyProbe(ciphertext, head[:]):
		// The pool's keys cannot decrypt the message, but wrongKey can. A Probe uses that well-known key for the ping that it
		// expects to be refused.
		s.link.noteRefusedProbe(s.peer, s.RemoteAddr().String())
		return s.refuseProbe(err, s.refusedPings > 0)
	case enc.keys == nil:
		return nil, s.refuse(refusedKey, reasonNoKey, errNoKeyHere)
	default:
		return nil, s.refuse(refusedKey, reasonKey, err)
	}
	s.link.counts.add(sealedStream, s.peer)
	s.link.noteKeyUse(s.peer == s.link.self.Addr(), plain)
	if plain[0] == msgError && !s.incoming {
		return nil, remoteError(bytes.NewReader(plain[1:]))
	}
	return filterStream(bytes.NewReader(plain), s.link.onMemberEntry, s.link.logImpossibleClaim)
}

// origin returns the sender of the stream's message.
func (s *stream) origin() origin {
	if s.incoming {
		return origin{isSelf: s.peer == s.link.self.Addr()}
	}
	peer := connlimit.AddrPort(s.RemoteAddr())
	return origin{isSelf: peer == s.link.self, dialed: peer}
}

// plaintextReader reads a stream that is not encrypted. It limits the number of bytes, because memberlist buffers all
// that it receives of a string, whatever length the peer has announced.
type plaintextReader struct{ s *stream }

func (r plaintextReader) Read(b []byte) (int, error) {
	n, err := r.s.in.Read(b)
	r.s.plainBytes += int64(n)
	switch {
	case !r.s.link.reserve(r.s.quotaKey, int64(n)):
		return 0, errBufferQuota
	case r.s.plainBytes > maxFrame:
		return 0, fmt.Errorf("a plaintext stream is larger than the limit of %d bytes", maxFrame)
	}
	return n, err
}

// Close ends the stream.
func (s *stream) Close() error {
	s.releaseOnce.Do(func() { s.link.buffered.Release(s.quotaKey.from, s.plainBytes) })
	return s.Conn.Close()
}

// maxRemoteError is the maximum number of bytes that are read of a peer's error.
const maxRemoteError = 512

// remoteError reads the error with which the peer refused this node. memberlist would
// report it for a join only. For a ping, it would only report an unexpected type.
func remoteError(r io.Reader) error {
	b := make([]byte, maxRemoteError)
	n, err := r.Read(b) // it arrives in one piece
	var body struct{ Error string }
	if err == nil {
		err = decode(b[:n], &body)
	}
	if err != nil {
		return fmt.Errorf("the peer's refusal cannot be read: %w", err)
	}
	return fmt.Errorf("remote error: %s", body.Error)
}

// refuse ends a stream and reports the reason. On an outgoing stream it returns err, which the caller reports. On an incoming
// stream it logs the reason, sends err to the peer, and returns io.EOF for memberlist. peerValues has the values from the
// peer that the reason quotes.
func (s *stream) refuse(k trafficKind, r *reason, err error, peerValues ...any) error {
	if !s.incoming {
		s.link.counts.add(k, s.peer)
		return err
	}
	s.link.refuse(k, connlimit.AddrPort(s.RemoteAddr()), r, peerValues...)
	if k != refusedLabel { // memberlist does not answer other clusters either
		s.writeRefusal(err)
		s.linger()
	}
	return io.EOF
}

// writeRefusal tells the peer why this node refuses it.
func (s *stream) writeRefusal(err error) {
	msg := errorMessage(err.Error())
	if e := s.link.encryption.Load(); e.encrypts() && s.link.setupWith(s.peer) == tlsutil.SetupManaged {
		s.Conn.Write(append(e.keys.sealFrame(msg), managedMark))
		return
	}
	s.Write(msg)
}

// Limits on what linger reads.
const (
	lingerTime  = 300 * time.Millisecond
	lingerBytes = 1 << 20
)

// linger reads until the peer closes the stream. If a socket is closed with unread bytes,
// the connection is reset, and the peer may lose the reason that was sent to it.
func (s *stream) linger() {
	s.SetReadDeadline(time.Now().Add(lingerTime))
	io.CopyN(io.Discard, s.Conn, lingerBytes)
}

// errorMessage returns memberlist's message that tells a peer about an error.
func errorMessage(text string) []byte {
	return message(msgError, struct{ Error string }{text})
}

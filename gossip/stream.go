package gossip

import (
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

	"lictor/connlimit"
)

// stream is one TCP exchange. memberlist reads and writes plain messages, and the stream
// encrypts and decrypts them as the posture demands, also if it has changed since the stream
// was opened. An exchange has one message in each direction, which memberlist writes with one
// Write. A stream has one reader and one writer.
type stream struct {
	net.Conn
	link     *link
	peer     netip.Addr
	holder   holder
	incoming bool

	body   io.Reader // what is left of the message; nil before the first Read
	failed error     // why there is no message
	plain  int64     // bytes of plaintext that were read
	once   sync.Once // for Close
}

func newStream(l *link, c net.Conn, by holder, incoming bool) *stream {
	return &stream{Conn: c, link: l, peer: connlimit.AddrPort(c.RemoteAddr()).Addr(), holder: by, incoming: incoming}
}

// Errors of streams. They are also sent to the peer, and have the texts of memberlist's
// errors, which errorReasons explains.
var (
	errNoKeyHere = errors.New("remote state is encrypted and encryption is not configured")
	errPlaintext = errors.New("encryption is configured but remote state is not encrypted")
	errLabel     = errors.New("discarding stream with unacceptable label")
)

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

// Read reads the message, decrypted.
func (s *stream) Read(b []byte) (int, error) {
	if s.body == nil && s.failed == nil {
		if s.body, s.failed = s.receive(); s.failed != nil && !s.incoming {
			s.link.streamFailed(s.peer, s.RemoteAddr().String(), s.failed)
		}
	}
	if s.failed != nil {
		return 0, s.failed
	}
	return s.body.Read(b)
}

// receive returns a reader for the message. It reads an encrypted message completely. A
// plaintext message ends with the stream.
func (s *stream) receive() (io.Reader, error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(s.Conn, head[:1]); err != nil {
		return nil, err
	}
	switch {
	case head[0] == msgLabel:
		return nil, s.refuse(refusedLabel, reasonLabel, errLabel, s.label())
	case head[0] == msgPing && s.incoming:
		return s.ping()
	case head[0] == msgError && !s.incoming: // also in plaintext, because it is only shown to the operator
		return nil, remoteError(s.Conn)
	case head[0] != msgEncrypted && s.link.encryption.Load().refusesPlaintext():
		return nil, s.refuse(refusedPlain, reasonPlain, errPlaintext)
	case head[0] == msgEncrypted:
		return s.sealed(head)
	default:
		s.link.counts.add(plainStream, s.peer)
	}
	return sift(io.MultiReader(bytes.NewReader(head[:1]), plaintext{s}), s.link.impossible)
}

// label reads the rest of a label and returns it for reasonLabel.
func (s *stream) label() string {
	head := [2 + math.MaxUint8]byte{msgLabel}
	if _, err := io.ReadFull(s.Conn, head[1:2]); err != nil {
		return labelIn(nil)
	}
	n, _ := io.ReadFull(s.Conn, head[2:2+int(head[1])])
	return labelIn(head[:2+n])
}

// ping reads a plaintext ping, which arrives in one piece. Pings of a Probe are counted
// separately.
func (s *stream) ping() (io.Reader, error) {
	msg := make([]byte, 1, 1024)
	msg[0] = msgPing
	n, err := s.Conn.Read(msg[1:cap(msg)])
	if err != nil {
		return nil, err
	}
	msg = msg[:1+n]
	refuses := s.link.encryption.Load().refusesPlaintext()
	switch {
	case isProbe(msg):
		s.link.counts.add(probed, s.peer)
		if refuses {
			s.Write(errorMessage(errPlaintext.Error()))
			return nil, io.EOF
		}
	case refuses:
		return nil, s.refuse(refusedPlain, reasonPlain, errPlaintext)
	default:
		s.link.counts.add(plainStream, s.peer)
	}
	return io.MultiReader(bytes.NewReader(msg), plaintext{s}), nil
}

func (s *stream) sealed(head [frameHeader]byte) (io.Reader, error) {
	now := s.link.encryption.Load()
	if _, err := io.ReadFull(s.Conn, head[1:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[1:])
	if now.keys == nil && n > probeBytes { // it is not the ping of a Probe
		return nil, s.refuse(refusedKey, reasonNoKey, errNoKeyHere)
	}
	if n > maxFrame {
		return nil, fmt.Errorf("a message of %d bytes is larger than the limit of %d", n, maxFrame)
	}
	box, err := s.link.collect(s.Conn, s.holder, int64(n))
	if err != nil {
		return nil, err
	}
	plain, err := now.open(box, head[:])
	switch {
	case err == nil:
	case isRefusedProbe(box, head[:]):
		s.link.refusedProbe(s.peer, s.RemoteAddr().String())
		s.Write(errorMessage(err.Error()))
		s.linger()
		return nil, io.EOF
	case now.keys == nil:
		return nil, s.refuse(refusedKey, reasonNoKey, errNoKeyHere)
	default:
		return nil, s.refuse(refusedKey, reasonKey, err)
	}
	s.link.counts.add(sealedStream, s.peer)
	s.link.noteUse(s.peer == s.link.self.Addr(), plain)
	if plain[0] == msgError && !s.incoming {
		return nil, remoteError(bytes.NewReader(plain[1:]))
	}
	return sift(bytes.NewReader(plain), s.link.impossible)
}

// plaintext reads a stream that is not encrypted. It limits the bytes, because memberlist
// keeps everything that it receives of a text, whatever length was announced.
type plaintext struct{ s *stream }

func (r plaintext) Read(b []byte) (int, error) {
	n, err := r.s.Conn.Read(b)
	r.s.plain += int64(n)
	switch {
	case !r.s.link.collected.hold(r.s.holder, int64(n)):
		return 0, errCollected
	case r.s.plain > maxFrame:
		return 0, fmt.Errorf("a plaintext stream is larger than the limit of %d bytes", maxFrame)
	}
	return n, err
}

// Close ends the stream.
func (s *stream) Close() error {
	s.once.Do(func() { s.link.collected.release(s.holder, s.plain) })
	return s.Conn.Close()
}

// Limits on the incomplete messages that streams have sent, in total and for each peer.
// Nobody can tell whether a peer has the key before its message is complete. The limits
// are many times what all members of a large pool send at once. connlimit.Share keeps a
// few peers from using up the total.
const (
	maxCollected     = 128 << 20
	maxCollectedPeer = maxCollected / 4
)

var errCollected = errors.New("too much is being received on gossip streams")

// holder identifies the peer for which the bytes and places of a stream are counted. See
// link.countedBy.
type holder struct {
	from   netip.Addr
	member bool
}

// collected counts the bytes that are held, by peer. It is safe for concurrent use.
type collected struct {
	mu  sync.Mutex // guards the fields below
	all int64
	by  map[netip.Addr]int64
}

// hold counts n more bytes and reports whether they are within the limits. The caller has
// to release them in either case.
func (c *collected) hold(by holder, n int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.by == nil {
		c.by = map[netip.Addr]int64{}
	}
	most := min(maxCollectedPeer, connlimit.Share(maxCollected, int(c.all), by.member))
	c.all += n
	c.by[by.from] += n
	return c.by[by.from] <= int64(most)
}

func (c *collected) release(by holder, n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all -= n
	if left := c.by[by.from] - n; left > 0 {
		c.by[by.from] = left
	} else {
		delete(c.by, by.from)
	}
}

// collect reads a message of n bytes. It allocates memory as bytes arrive, because a peer
// can announce any length.
func (l *link) collect(r io.Reader, by holder, n int64) ([]byte, error) {
	var box bytes.Buffer
	defer func() { l.collected.release(by, int64(box.Len())) }()
	part := make([]byte, min(n, 16<<10))
	for int64(box.Len()) < n {
		got, err := r.Read(part[:min(n-int64(box.Len()), int64(len(part)))])
		box.Write(part[:got])
		switch {
		case !l.collected.hold(by, int64(got)):
			return nil, errCollected
		case err == io.EOF && int64(box.Len()) < n:
			return nil, io.ErrUnexpectedEOF
		case err != nil && err != io.EOF:
			return nil, err
		}
	}
	return box.Bytes(), nil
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

// refuse ends a stream and tells both ends the reason. On a stream that this node opened,
// it returns the reason, which the caller reports. On an incoming one it logs the reason,
// sends it to the peer, and returns io.EOF to memberlist.
func (s *stream) refuse(k arrival, reason string, err error, presented ...any) error {
	if !s.incoming {
		s.link.counts.add(k, s.peer)
		return err
	}
	s.link.refuse(k, s.peer, s.RemoteAddr().String(), reason, presented...)
	if k != refusedLabel { // memberlist does not answer other clusters either
		s.Write(errorMessage(err.Error()))
		s.linger()
	}
	return io.EOF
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

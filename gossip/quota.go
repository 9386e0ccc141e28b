package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
)

// This file limits the memory that streams use. A message can be decrypted only when it is complete, so until then the
// pool buffers the bytes of a peer that may not have the gossip key.

// maxBuffered is the highest limit on the bytes of incomplete messages: see Config.BufferBytes. It is many times what all members of a
// large pool send at once. connlimit.NetworkQuota keeps a few peers from using it up.
const maxBuffered = 128 << 20

var errBufferQuota = errors.New("too much is being received on gossip streams")

// quotaKey identifies the peer to which the bytes of a stream are charged.
type quotaKey struct {
	from   netip.Addr
	member bool // the peer is a member of the pool, and may also use the part of the limit that is reserved for members
}

// reserve counts n more buffered bytes and reports whether they are within the limits. The caller has to release them in either case.
func (l *link) reserve(key quotaKey, n int64) bool {
	before := l.buffered.Add(key.from, n)
	hasRoom := before.ByAddr+n <= int64(connlimit.NetworkQuota(l.bufferBytes, int(before.Total), key.member))
	if !hasRoom {
		l.onLimit.Refused(limit.GossipBytes, fmt.Errorf("the last stream came from %s", key.from))
	}
	return hasRoom
}

// readWithinQuota reads a message of n bytes, and charges them to the peer's quota while it reads. It allocates memory
// only as bytes arrive, because a peer can announce any length.
func (l *link) readWithinQuota(r io.Reader, key quotaKey, n int64) ([]byte, error) {
	var received bytes.Buffer
	defer func() { l.buffered.Release(key.from, int64(received.Len())) }()
	part := make([]byte, min(n, 16<<10))
	for int64(received.Len()) < n {
		got, err := r.Read(part[:min(n-int64(received.Len()), int64(len(part)))])
		received.Write(part[:got])
		withinQuota := l.reserve(key, int64(got))
		switch {
		case !withinQuota:
			return nil, errBufferQuota
		case err == io.EOF && int64(received.Len()) < n:
			return nil, io.ErrUnexpectedEOF
		case err != nil && err != io.EOF:
			return nil, err
		}
	}
	return received.Bytes(), nil
}

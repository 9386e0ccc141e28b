package handler

import (
	"bytes"
	"compress/gzip"
	"hash/maphash"
	"io"
	"strings"
	"sync"
	"time"
)

// gzipAbove is the size in bytes from which an answer is compressed, if the client
// accepts that.
const gzipAbove = 1400

// gzipWriters compress at the fastest level, because most clients accept compression but
// do not need it.
var gzipWriters = sync.Pool{New: func() any {
	z, err := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed)
	if err != nil {
		panic(err)
	}
	return z
}}

// takesGzip reports whether an answer to the request is to be compressed.
func (r *Request) takesGzip(b []byte) bool {
	return len(b) >= gzipAbove && wantsGzip(r.Header.Get("Accept-Encoding"))
}

// wantsGzip returns whether an Accept-Encoding header accepts gzip.
func wantsGzip(header string) bool {
	for part := range strings.SplitSeq(header, ",") {
		coding, q, _ := strings.Cut(part, ";")
		if strings.EqualFold(strings.TrimSpace(coding), "gzip") {
			q = strings.ReplaceAll(q, " ", "")
			hasPositiveWeight := strings.Trim(strings.TrimPrefix(q, "q="), "0.") != "" // "gzip;q=0" refuses gzip
			return hasPositiveWeight || q == ""
		}
	}
	return false
}

// compressTo writes b to w, compressed. It ignores errors: the client has gone then.
func compressTo(w io.Writer, b []byte) {
	z := gzipWriters.Get().(*gzip.Writer)
	defer gzipWriters.Put(z)
	z.Reset(w)
	z.Write(b)
	z.Close()
}

func gzipped(plain []byte) []byte {
	var out bytes.Buffer
	compressTo(&out, plain)
	return out.Bytes()
}

// compress returns b, the answer to a request, compressed. The compressor does not keep the answer to a write, because no other request
// gets the same bytes.
func (r *Request) compress(b []byte) []byte {
	if !r.IsRead() {
		return gzipped(b)
	}
	return r.env.compressor.compress(b)
}

// A compressor forgets all answers after keepCompressed, or when their size would exceed compressedBytes.
const (
	keepCompressed  = time.Second
	compressedBytes = 32 << 20 // the size before compression
)

// compressor compresses equal answers only once. After a change, all blocking queries for the changed data get the same bytes, and
// compression is most of the work. An answer is looked up by its content alone, so no caller can get data that only another token may
// read. The zero value is ready to use, and is safe for concurrent use.
type compressor struct {
	mu     sync.Mutex             // guards the fields below
	recent map[uint64]*compressed // by the hash of the plain answer; while it is not nil, a timer runs that calls forget
	bytes  int
}

type compressed struct {
	plain []byte
	gzip  func() []byte // compresses plain with the first call
}

var hashSeed = maphash.MakeSeed()

// compress returns b compressed. Nobody may change b or the result.
func (c *compressor) compress(b []byte) []byte {
	hash := maphash.Bytes(hashSeed, b)
	found := c.findOrAdd(hash, b)
	if !bytes.Equal(found.plain, b) { // another answer with the same hash
		found = newCompressed(b)
	}
	return found.gzip()
}

// findOrAdd returns the answer with this hash. If there is none, b becomes that answer.
func (c *compressor) findOrAdd(hash uint64, b []byte) *compressed {
	c.mu.Lock()
	defer c.mu.Unlock()
	if found := c.recent[hash]; found != nil {
		return found
	}
	if c.recent == nil {
		time.AfterFunc(keepCompressed, c.forget)
	}
	if c.recent == nil || c.bytes+len(b) > compressedBytes {
		c.recent, c.bytes = map[uint64]*compressed{}, 0
	}
	c.recent[hash] = newCompressed(b)
	c.bytes += len(b)
	return c.recent[hash]
}

func (c *compressor) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent = nil
}

func newCompressed(plain []byte) *compressed {
	return &compressed{plain, sync.OnceValue(func() []byte { return gzipped(plain) })}
}

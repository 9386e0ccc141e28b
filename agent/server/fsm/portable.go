package fsm

import (
	"bufio"
	"errors"
	"io"
	"strings"

	"github.com/hashicorp/go-msgpack/v2/codec"
	raftchunking "github.com/hashicorp/go-raftchunking"

	"lictor/agent/server/state"
)

// In Raft's snapshots, the data that only Lictor has is system metadata, which servers of Consul keep and hand back.
// That is wrong for a snapshot that an operator restores into Consul:
//
//   - Releases before 1.9 do not know the type. Their leader dies in the restore.
//   - Later ones would keep a CA without its key, a plan for encryption, and the mark that a takeover has ended. If the cluster
//     is taken over again, these would count.
//
// So in an archive, these records have the type recordChunks. Every release reads such a record as "no entry is incomplete",
// and skips the fields that it does not know. The real record of that type comes last, and replaces the others.
//
// A server of Consul that has restored an archive has these bytes as its Raft snapshot. It sends them to followers, and
// leaves them to Lictor in a takeover. So only Merge takes Lictor's metadata from such records: in Raft's snapshots, they mean
// as little to Lictor as to Consul.

// chunksOrMetadata is a record of the type recordChunks. If it has a key, it is Lictor's metadata.
type chunksOrMetadata struct {
	ChunkMap raftchunking.ChunkMap
	state.Metadata
}

// Portable returns a snapshot in the form for an archive, which has the same size. ok is false if Consul cannot restore it,
// because it is of format 1.
func Portable(snapshot io.Reader) (_ io.Reader, ok bool, err error) {
	in := bufio.NewReaderSize(snapshot, bufferSize)
	if format1, err := beginsFormat1(in); format1 || err != nil {
		return in, false, err
	}
	records, err := newRawRecords(in)
	if err != nil {
		return nil, false, err
	}
	return &portable{records: records, rest: records.raw}, true, nil
}

// portable is the reader that Portable returns.
type portable struct {
	records *rawRecords
	rest    []byte // of the current record
}

func (p *portable) Read(b []byte) (n int, err error) {
	for n < len(b) {
		if len(p.rest) == 0 {
			kind, lictorKey, err := p.records.next()
			if err != nil {
				return n, err
			}
			if lictorKey != "" {
				kind = recordChunks
			}
			b[n], p.rest = kind, p.records.raw
			n++
		}
		copied := copy(b[n:], p.rest)
		n, p.rest = n+copied, p.rest[copied:]
	}
	return n, nil
}

// LictorKinds returns the kinds of Lictor's metadata in a snapshot of format 2, such as "join-token".
func LictorKinds(snapshot io.Reader) (map[string]bool, error) {
	records, err := newRawRecords(bufio.NewReaderSize(snapshot, bufferSize))
	kinds := map[string]bool{}
	for err == nil {
		var key string
		if _, key, err = records.next(); key != "" {
			kind, _, _ := strings.Cut(strings.TrimPrefix(key, state.LictorPrefix), "/")
			kinds[kind] = true
		}
	}
	if err != io.EOF {
		return nil, err
	}
	return kinds, nil
}

// rawRecords reads the records of a snapshot without decoding them.
type rawRecords struct {
	in     *bufio.Reader
	values *codec.Decoder
	n      uint64
	raw    codec.Raw // the value of the current record; the header before the first one
}

func newRawRecords(in *bufio.Reader) (*rawRecords, error) {
	r := &rawRecords{in: in, values: codec.NewDecoder(in, consulMsgpack.handle)}
	if err := r.values.Decode(&r.raw); err != nil {
		return nil, corrupt(0, err)
	}
	return r, nil
}

// next reads a record. It returns its type, and its key if it is Lictor's metadata. After the last record it returns io.EOF.
func (r *rawRecords) next() (kind byte, lictorKey string, err error) {
	r.n++
	if kind, err = r.in.ReadByte(); errors.Is(err, io.EOF) {
		return 0, "", io.EOF
	}
	if err == nil {
		err = r.values.Decode(&r.raw)
	}
	var m struct{ Key string }
	if err == nil && (kind == state.KindMetadata || kind == recordChunks) {
		err = decodeConsul(r.raw, &m)
	}
	if err != nil {
		return 0, "", corrupt(r.n, err)
	}
	if !strings.HasPrefix(m.Key, state.LictorPrefix) {
		return kind, "", nil
	}
	return kind, m.Key, nil
}

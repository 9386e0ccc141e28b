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

// In Raft's snapshots, the data that only this program has is system metadata, which servers of Consul keep and hand back.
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
// leaves them to this program in a takeover. So only Merge takes own data from such records: in Raft's snapshots, they mean
// as little to this program as to Consul.

// chunksOrOwn is a record of the type recordChunks. If it has a key, it is own data.
type chunksOrOwn struct {
	ChunkMap                 raftchunking.ChunkMap
	CreateIndex, ModifyIndex uint64
	Key, Value               string
}

// meaning returns the type and the value that the record has in Raft's snapshots.
func (c *chunksOrOwn) meaning() (kind byte, value any) {
	if c.Key == "" {
		return recordChunks, &raftchunking.State{ChunkMap: c.ChunkMap}
	}
	return byte(systemMetadata), &metadata{c.CreateIndex, c.ModifyIndex, c.Key, c.Value}
}

// Portable returns a snapshot in the form for an archive, which has the same size. ok is false if Consul cannot restore it,
// because it is of format 1.
func Portable(snapshot io.Reader) (_ io.Reader, ok bool, err error) {
	in := bufio.NewReaderSize(snapshot, 64<<10)
	if first, err := isFirst(in); first || err != nil {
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
			kind, ownKey, err := p.records.next()
			if err != nil {
				return n, err
			}
			if ownKey != "" {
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

// LictorKinds returns the kinds of own data in a snapshot of format 2, such as "join-token".
func LictorKinds(snapshot io.Reader) (map[string]bool, error) {
	records, err := newRawRecords(bufio.NewReaderSize(snapshot, 64<<10))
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
	values *familyValues
	n      uint64
	raw    codec.Raw // the value of the current record; the header before the first one
}

func newRawRecords(in *bufio.Reader) (*rawRecords, error) {
	r := &rawRecords{in: in, values: newFamilyValues(in)}
	if err := r.values.next(&r.raw); err != nil {
		return nil, corrupt(0, err)
	}
	return r, nil
}

// next reads a record. It returns its type, and its key if it is own data. After the last record it returns io.EOF.
func (r *rawRecords) next() (kind byte, ownKey string, err error) {
	r.n++
	if kind, err = r.in.ReadByte(); errors.Is(err, io.EOF) {
		return 0, "", io.EOF
	}
	if err == nil {
		err = r.values.next(&r.raw)
	}
	var m struct{ Key string }
	if err == nil && (kind == byte(systemMetadata) || kind == recordChunks) {
		err = decodeFamily(r.raw, &m)
	}
	if err != nil {
		return 0, "", corrupt(r.n, err)
	}
	if !strings.HasPrefix(m.Key, state.LictorPrefix) {
		return kind, "", nil
	}
	return kind, m.Key, nil
}

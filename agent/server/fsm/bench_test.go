//go:build unix

package fsm_test

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

func BenchmarkEncodeKVS(b *testing.B) {
	b.ReportAllocs()
	req := set("key/500", "some value of a usual length")
	for b.Loop() {
		if _, err := fsm.EncodeFormat2(fsm.KVS, req); err != nil {
			b.Fatal(err)
		}
	}
}

// One operation of the benchmark is one entry. The entries come in batches of 1 and of 64.
func BenchmarkApplyKVS(b *testing.B) {
	for _, size := range []int{1, 64} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			f := newFSM(b)
			var log []*raft.Log
			for i := range size {
				log = append(log, format2Entry(b, 0, set(fmt.Sprintf("key/%03d", i), "some value of a usual length")))
			}
			other := format2Entry(b, 0, set("key/000", "another value"))
			b.ReportAllocs()
			for n := 0; n < b.N; n += size {
				for i := range log {
					log[i].Index = uint64(n + i + 1)
				}
				log[0].Data, other.Data = other.Data, log[0].Data
				f.ApplyBatch(log)
			}
		})
	}
}

func format2Entry(b testing.TB, index uint64, req *wire.KVSRequest) *raft.Log {
	data, err := fsm.EncodeFormat2(fsm.KVS, req)
	if err != nil {
		b.Fatal(err)
	}
	return &raft.Log{Index: index, Type: raft.LogCommand, Data: data}
}

// million is how many keys a server loads in the benchmarks below.
const million = 1_000_000

func manyKeys(b *testing.B) []*raft.Log {
	out := make([]*raft.Log, million)
	for i := range out {
		out[i] = format2Entry(b, uint64(i+1), set(fmt.Sprintf("many/%03d/%06d", i%997, i), "some value of a usual length"))
	}
	return out
}

func replay(f *fsm.FSM, log []*raft.Log) {
	for i := 0; i < len(log); i += 64 {
		f.ApplyBatch(log[i:min(i+64, len(log))])
	}
}

// BenchmarkReplay applies a log with a million new keys, as a server does when it starts without a snapshot.
func BenchmarkReplay(b *testing.B) {
	log := manyKeys(b)
	fsm.MeasureCPU(b, func() { replay(newFSM(b), log) })
}

// BenchmarkRestore loads a snapshot with a million keys.
func BenchmarkRestore(b *testing.B) {
	f := newFSM(b)
	replay(f, manyKeys(b))
	snapshot, err := f.Snapshot()
	if err != nil {
		b.Fatal(err)
	}
	defer snapshot.Release()
	var saved sink
	if err := snapshot.Persist(&saved); err != nil {
		b.Fatal(err)
	}
	f = newFSM(b)
	fsm.MeasureCPU(b, func() {
		if err := f.Restore(io.NopCloser(bytes.NewReader(saved.Bytes()))); err != nil {
			b.Fatal(err)
		}
	})
}

// BenchmarkInsert is the floor of both: a bare go-memdb table gets a million rows.
func BenchmarkInsert(b *testing.B) {
	schema := &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{"keys": {Name: "keys", Indexes: map[string]*memdb.IndexSchema{
		"id": {Name: "id", Unique: true, Indexer: &memdb.StringFieldIndex{Field: "Key"}},
	}}}}
	entries := make([]*wire.DirEntry, million)
	for i := range entries {
		entries[i] = &wire.DirEntry{Key: fmt.Sprintf("many/%03d/%06d", i%997, i), Value: []byte("some value of a usual length")}
	}
	fsm.MeasureCPU(b, func() {
		db, err := memdb.NewMemDB(schema)
		if err != nil {
			b.Fatal(err)
		}
		w := db.Txn(true)
		for _, e := range entries {
			if err := w.Insert("keys", e); err != nil {
				b.Fatal(err)
			}
		}
		w.Commit()
	})
}

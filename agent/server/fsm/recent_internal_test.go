package fsm

import (
	"bytes"
	"encoding/binary"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/raft"

	"lictor/rpc/wire"
)

// The memory stays within its bounds, and never claims to be complete for a write that it has forgotten.
func TestRecentWritesKnowWhatTheyForget(t *testing.T) {
	t.Parallel()
	reading := func(size int) any {
		return &wire.TxnResponse{Results: []*wire.TxnResult{{KV: &wire.DirEntry{Value: make([]byte, size)}}}}
	}
	keyOf := func(index uint64) (key [16]byte) {
		binary.BigEndian.PutUint64(key[:], index)
		return key
	}
	for name, c := range map[string]struct {
		reply               any
		writes, least, most uint64
	}{
		"small":     {true, 2*generationWrites + 10, generationWrites, 2 * generationWrites},
		"large":     {reading(generationBytes / 32), 200, 31, 64},
		"too large": {reading(generationBytes), 200, 200, 200},
	} {
		var r RecentWrites
		for i := uint64(1); i <= c.writes; i++ {
			r.addBatch([]appliedWrite{{WriteID{Key: keyOf(i)}, i, c.reply}})
		}
		var kept uint64
		for i := uint64(1); i <= c.writes; i++ {
			w, found, complete := r.Find(keyOf(i), i-1)
			if found != complete || replySize(w.Reply) > maxReplyBytes {
				t.Fatalf("%s: write %d: found %t, complete %t, %d bytes", name, i, found, complete, replySize(w.Reply))
			}
			if found {
				kept++
			}
		}
		if kept < c.least || kept > c.most {
			t.Errorf("%s: %d writes are remembered", name, kept)
		}
	}
}

// The ID follows an unchanged entry, also if it is split over two pieces.
func TestTheIDOfAnEntryInPieces(t *testing.T) {
	t.Parallel()
	f, id := New(hclog.NewNullLogger()), WriteID{Key: [16]byte{1}, Caller: [16]byte{2}}
	req := &wire.KVSRequest{Op: wire.KVCAS, DirEnt: wire.DirEntry{Key: "k", Value: make([]byte, raftchunking.ChunkSize)}}
	entryOf := func(msg any) []byte {
		p, err := f.Encode(KVS, msg)
		if err != nil {
			t.Fatal(err)
		}
		return p.Entries[0]
	}
	req.DirEnt.Value = req.DirEnt.Value[len(entryOf(req))-raftchunking.ChunkSize+writeIDSize/2:]
	entry := entryOf(&Identified{Request: req, ID: id})
	if !bytes.HasPrefix(entry, entryOf(req)) || !InPieces(entry) {
		t.Fatal("the ID has changed the entry, or the entry has one piece")
	}
	raftchunking.ChunkingApply(entry, nil, 0, func(piece raft.Log, _ time.Duration) raft.ApplyFuture {
		if _, found, _ := f.recent.Find(id.Key, 0); found {
			t.Error("the write is remembered before its last piece")
		}
		piece.Index = f.lastApplied + 1
		f.Apply(&piece)
		return nil
	})
	if w, _, _ := f.recent.Find(id.Key, 0); w != (RecentWrite{Caller: id.Caller, Reply: true}) {
		t.Errorf("remembered: %+v", w)
	}
}

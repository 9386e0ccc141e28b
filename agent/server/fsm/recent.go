package fsm

import (
	"math"
	"sync"

	"lictor/rpc/wire"
)

// A server remembers two generations of writes. When the newer one is full, the older one is forgotten.
const (
	generationWrites = 28_000
	generationBytes  = 8 << 20
	// maxReplyBytes keeps a few large replies from pushing out all others. Of a larger reply, only the ID is remembered.
	maxReplyBytes = generationBytes / 16
)

const errReplyNotKept wire.Error = "the request was done, but its answer was lost, and was too large to be kept"

// RecentWrites remembers the latest writes with an ID that this server has applied. It is not part of the state or of snapshots.
// It is safe for concurrent use.
type RecentWrites struct {
	mu           sync.Mutex
	newer, older generation
	forgotten    uint64 // all writes after this index are remembered
}

type generation struct {
	writes    map[[16]byte]RecentWrite
	bytes     int
	lastIndex uint64
}

// RecentWrite is what a server knows about one write.
type RecentWrite struct {
	Caller [16]byte // see WriteID
	// Reply is an error, Sealed, the reply of the method or a pointer to it, or nil for an empty reply. It must not be changed.
	Reply any
	// ProposedIn is 0 if the write was applied. Otherwise this server has proposed it in that term, and has not seen its entry since.
	ProposedIn uint64
}

// IsRefusal reports whether the write has a log entry that the state machine has refused.
func (w RecentWrite) IsRefusal() bool {
	err, isError := w.Reply.(error)
	return isError && err != errReplyNotKept
}

// RecentWrites returns the memory of this state machine.
func (f *FSM) RecentWrites() *RecentWrites { return &f.recent }

// Find looks for a write that began after an index. complete means that the memory has each write that was applied since then.
func (r *RecentWrites) Find(key [16]byte, after uint64) (w RecentWrite, found, complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w, found = r.findLocked(key)
	return w, found, after >= r.forgotten
}

func (r *RecentWrites) findLocked(key [16]byte) (w RecentWrite, found bool) {
	if w, found = r.newer.writes[key]; !found {
		w, found = r.older.writes[key]
	}
	return w, found
}

// Proposed records that the leader no longer waits for a write, although its entry may be on the way to the log.
func (r *RecentWrites) Proposed(id WriteID, after, term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w, found := r.findLocked(id.Key)
	if wasApplied := found && w.ProposedIn == 0; !wasApplied {
		r.addLocked(id.Key, RecentWrite{Caller: id.Caller, ProposedIn: term}, after+1, 0)
	}
}

// appliedWrite is an entry with an ID.
type appliedWrite struct {
	id    WriteID
	index uint64
	reply any
}

// addBatch records that these writes were applied. Their changes must be visible already, because a caller that gets a reply from
// this memory may read them next.
func (r *RecentWrites) addBatch(writes []appliedWrite) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range writes {
		size := replySize(w.reply)
		if size > maxReplyBytes {
			w.reply, size = errReplyNotKept, 0
		}
		r.addLocked(w.id.Key, RecentWrite{Caller: w.id.Caller, Reply: w.reply}, w.index, size)
	}
}

func (r *RecentWrites) addLocked(key [16]byte, w RecentWrite, index uint64, size int) {
	if len(r.newer.writes) >= generationWrites || r.newer.bytes+size > generationBytes {
		r.forgotten = max(r.forgotten, r.older.lastIndex)
		clear(r.older.writes)
		r.older, r.newer = r.newer, generation{writes: r.older.writes}
	}
	if r.newer.writes == nil {
		r.newer.writes = map[[16]byte]RecentWrite{}
	}
	r.newer.writes[key] = w
	r.newer.bytes += size
	r.newer.lastIndex = max(r.newer.lastIndex, index)
}

// forgetAll is called when a snapshot replaces the state. The snapshot may contain unknown writes, and may have undone known ones.
func (r *RecentWrites) forgetAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.newer, r.older, r.forgotten = generation{}, generation{}, math.MaxUint64
}

// ResumeAfter must follow FSM.Restore, with the Raft index of the snapshot. Until then, the memory is complete for no write.
func (r *RecentWrites) ResumeAfter(index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgotten = index
}

// objectBytes is about the memory of an object without its texts.
const objectBytes = 160

// replySize estimates the memory that a reply keeps alive.
func replySize(reply any) (size int) {
	switch r := reply.(type) {
	case nil, bool, Sealed:
		return 0
	case string:
		return len(r)
	case *wire.TxnResponse:
		for _, e := range r.Errors {
			size += objectBytes + len(e.What)
		}
		for _, result := range r.Results {
			if result != nil && result.KV != nil {
				size += objectBytes + len(result.KV.Key) + len(result.KV.Value)
			} else {
				size += replySize(result)
			}
		}
		return size
	}
	encoded, _ := consulMsgpack.encode(nil, reply) // stored objects always encode
	return objectBytes + len(encoded)
}

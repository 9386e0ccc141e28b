package simulation

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc64"
	"io"
	"strconv"
	"sync"

	"github.com/hashicorp/go-raftchunking/types"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"lictor/agent/server/fsm"
)

// appliedLog knows what any server has ever applied. It checks that all servers have the same running hash at the same index, also
// after their restarts. So an entry that was applied once can neither change nor vanish unnoticed.
type appliedLog struct {
	history   *history
	violation func(format string, args ...any)

	mu      sync.Mutex // guards the fields below
	applied map[uint64]firstApplied
	last    uint64            // the highest index in applied
	pieces  map[uint64][]byte // of commands with several entries, by the number that raftchunking gave them
}

type firstApplied struct {
	hash, term uint64
	server     string
}

func newAppliedLog(h *history, violation func(string, ...any)) *appliedLog {
	return &appliedLog{history: h, violation: violation, applied: map[uint64]firstApplied{}, pieces: map[uint64][]byte{}}
}

// record notes that a server has applied an entry, and has this running hash after it.
func (l *appliedLog) record(server string, entry *raft.Log, hash uint64, result any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first, known := l.applied[entry.Index]
	switch {
	case known && first.hash != hash:
		l.violation("the servers have applied different entries: at index %d, %s has hash %x and term %d, and %s had hash %x and term %d",
			entry.Index, server, hash, entry.Term, first.server, first.hash, first.term)
	case known:
	case entry.Index < l.last:
		l.violation("the servers have applied different entries: %s has one at index %d, which %s has passed over",
			server, entry.Index, l.applied[l.last].server)
	default:
		l.applied[entry.Index], l.last = firstApplied{hash, entry.Term, server}, entry.Index
		l.noteOperationLocked(entry, result)
	}
}

// noteOperationLocked tells the history that a client's write has taken effect, if this entry completes one.
func (l *appliedLog) noteOperationLocked(entry *raft.Log, result any) {
	command := entry.Data
	var piece types.ChunkInfo
	if len(entry.Extensions) > 0 && proto.Unmarshal(entry.Extensions, &piece) == nil {
		command = append(l.pieces[piece.OpNum], command...)
		l.pieces[piece.OpNum] = command
	}
	if _, incomplete := result.(fsm.Incomplete); incomplete {
		return
	}
	_, rest, found := bytes.Cut(command, []byte(valuePrefix))
	if !found {
		return
	}
	digits, _, _ := bytes.Cut(rest, []byte(";"))
	number, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil || !l.history.tookEffect(number, output{conditionFailed: result == false}) {
		l.violation("entry %d has a write that was applied before, or that no client has sent: %.40q", entry.Index, rest)
	}
}

func (l *appliedLog) lastIndex() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

// position says what a state machine has applied. Each snapshot ends with it.
type position struct {
	Index   uint64 // of the last entry
	Hash    uint64 // of all entries since the cluster was founded, or since an operator's restore
	Restore uint64 // the operation that has restored this state, until an entry is committed on top of it; or 0
}

func (p position) encode() []byte {
	b, _ := binary.Append(nil, binary.BigEndian, p)
	return b
}

func splitSnapshot(b []byte) (state []byte, p position, err error) {
	end := len(b) - binary.Size(p)
	if end < 0 {
		return nil, p, errors.New("the snapshot is cut off")
	}
	_, err = binary.Decode(b[end:], binary.BigEndian, &p)
	return b[:end], p, err
}

// machine is the real state machine with a running hash.
type machine struct {
	*fsm.FSM
	process    *process
	appliedLog *appliedLog

	mu sync.Mutex // guards at
	at position
}

var hashTable = crc64.MakeTable(crc64.ECMA)

// hashEntry continues a running hash with an entry.
func hashEntry(hash uint64, e *raft.Log) uint64 {
	header := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{byte(e.Type)}, e.Index), e.Term)
	for _, part := range [][]byte{header, e.Data, e.Extensions} {
		hash = crc64.Update(hash, hashTable, part)
	}
	return hash
}

func (m *machine) Apply(entry *raft.Log) any { return m.ApplyBatch([]*raft.Log{entry})[0] }

func (m *machine) ApplyBatch(entries []*raft.Log) []any {
	m.confirmRestore()
	results := m.FSM.ApplyBatch(entries)
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, e := range entries {
		m.at.Index, m.at.Hash = e.Index, hashEntry(m.at.Hash, e)
		if m.process.alive() {
			m.appliedLog.record(m.process.server.id, e, m.at.Hash, results[i])
		}
	}
	return results
}

// confirmRestore is called when an entry has been committed on top of the state. If an operator has restored that state, the
// restore cannot be undone any more.
func (m *machine) confirmRestore() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at.Restore != 0 {
		m.appliedLog.history.tookEffect(m.at.Restore, output{})
		m.at.Restore = 0
	}
}

func (m *machine) position() position {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.at
}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	s, err := m.FSM.Snapshot()
	return snapshotWithPosition{s, m.position()}, err
}

func (m *machine) Restore(r io.ReadCloser) error {
	defer r.Close()
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	state, at, err := splitSnapshot(b)
	if err != nil {
		return err
	}
	if err := m.FSM.Restore(io.NopCloser(bytes.NewReader(state))); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.at = at
	return nil
}

type snapshotWithPosition struct {
	raft.FSMSnapshot
	at position
}

func (s snapshotWithPosition) Persist(sink raft.SnapshotSink) error {
	return s.FSMSnapshot.Persist(sinkWithTrailer{sink, s.at.encode()})
}

type sinkWithTrailer struct {
	raft.SnapshotSink
	trailer []byte
}

func (s sinkWithTrailer) Close() error {
	if _, err := s.Write(s.trailer); err != nil {
		return errors.Join(err, s.Cancel())
	}
	return s.SnapshotSink.Close()
}

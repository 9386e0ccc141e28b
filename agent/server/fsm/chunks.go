package fsm

import (
	"encoding/binary"
	"fmt"
	"slices"

	raftchunking "github.com/hashicorp/go-raftchunking"
	"github.com/hashicorp/go-raftchunking/types"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"lictor/plural"
)

// A large command is written in pieces, each of which is a log entry. The extensions of an entry say which
// piece it is. The command is applied with the last one.

// pieces has the pieces of commands that are not complete.
type pieces struct {
	store raftchunking.ChunkMap
	term  uint64 // of the last piece
}

// join adds a piece. It returns the command if the piece completes it, or nil.
func (p *pieces) join(entry *raft.Log) ([]byte, error) {
	var info types.ChunkInfo
	if err := proto.Unmarshal(entry.Extensions, &info); err != nil || info.SequenceNum >= info.NumChunks {
		return nil, fmt.Errorf("%w: its extensions do not say which piece of a command it is", ErrCorruptEntry)
	}
	if p.term != entry.Term { // nobody completes the commands of an earlier leader
		p.store, p.term = raftchunking.ChunkMap{}, entry.Term
	}
	all := p.store[info.OpNum]
	if all == nil {
		// A stranger cannot write to the log, but a damaged number must not take all memory.
		if info.NumChunks > maxPieces {
			return nil, fmt.Errorf("%w: a command of %s", ErrCorruptEntry, plural.Count(info.NumChunks, "piece"))
		}
		all = make([]*raftchunking.ChunkInfo, info.NumChunks)
		p.store[info.OpNum] = all
	}
	if int(info.SequenceNum) >= len(all) {
		return nil, fmt.Errorf("%w: piece %d of %d", ErrCorruptEntry, info.SequenceNum, len(all))
	}
	all[info.SequenceNum] = &raftchunking.ChunkInfo{
		OpNum: info.OpNum, SequenceNum: info.SequenceNum, NumChunks: info.NumChunks, Term: entry.Term, Data: entry.Data,
	}
	var command []byte
	for _, piece := range all {
		if piece == nil {
			return nil, nil
		}
		command = append(command, piece.Data...)
	}
	delete(p.store, info.OpNum)
	return command, nil
}

// maxPieces is more than any command has: it would be too large for the log.
const maxPieces = 1 << 12

// state returns the pieces for a snapshot.
func (p *pieces) state() raftchunking.State {
	copied := raftchunking.ChunkMap{}
	for op, all := range p.store {
		copied[op] = slices.Clone(all)
	}
	return raftchunking.State{ChunkMap: copied}
}

// restore continues with the pieces of a snapshot.
func (p *pieces) restore(s raftchunking.State) {
	*p = pieces{store: s.ChunkMap}
	if p.store == nil {
		p.store = raftchunking.ChunkMap{}
	}
	for _, all := range p.store {
		for _, piece := range all {
			if piece != nil {
				p.term = max(p.term, piece.Term)
			}
		}
	}
}

// checkpointMagic begins the extensions of entries with which a server of Consul checks the logs of the
// others. They have no effect on the state.
const checkpointMagic = 0xafd1f9d60392a503

func isCheckpoint(extensions []byte) bool {
	return len(extensions) == 24 && binary.LittleEndian.Uint64(extensions) == checkpointMagic
}

// InPieces reports whether an entry has to be written in pieces: a large change of a key, which is the only
// kind that Consul writes so.
func InPieces(entry []byte) bool {
	return len(entry) > raftchunking.ChunkSize && MessageType(entry[0]) == KVS && !isFormat1(entry)
}

// Incomplete is the result of a piece that does not complete a command. If the last piece has it, nothing was
// done: the leader has changed in between.
type Incomplete struct{}

package fsm

import (
	"fmt"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Prepared is a request that is ready for the log.
type Prepared struct {
	// Entries are written one after the other. There is more than one only if the leader has decided to change
	// several objects; if it stops between them, the request can be repeated.
	Entries [][]byte
	// Answer is the answer of the request if there is no entry, or if Decided.
	Answer  any
	Decided bool
}

// Encode returns the log entries for a request. The request may be a value or a pointer. The entries do not
// contain the request's token.
func (f *FSM) Encode(t MessageType, msg any) (*Prepared, error) {
	body, err := bodyOf(t, msg)
	switch {
	case err != nil:
		return nil, err
	case f.Format1():
		return oneEntry(encodeFormat1(t, body))
	case t.LeaderDecides():
		return f.decide(t, body)
	}
	if err := checkRelease(f.State(), body); err != nil {
		return nil, err
	}
	return oneEntry(encodeEntry(t, body))
}

// encodeEntry returns the entry for what bodyOf has made of a request.
func encodeEntry(t MessageType, body any) ([]byte, error) {
	switch m := body.(type) {
	case *TombstoneRequest:
		body = &consulTombstones{Op: "reap", ReapIndex: m.ReapIndex}
	case *[]*wire.Coordinate:
		t |= mayIgnore
	}
	addHashes(body)
	b, err := consulMsgpack.encode([]byte{byte(t)}, body)
	if err != nil {
		return nil, fmt.Errorf("fsm: encode %T: %w", body, err)
	}
	return b, nil
}

type consulTombstones struct {
	Datacenter, Op string
	ReapIndex      uint64
}

func oneEntry(entry []byte, err error) (*Prepared, error) {
	if _, err := reopen(entry, err); err != nil {
		return nil, err
	}
	return &Prepared{Entries: [][]byte{entry}}, nil
}

// reopen takes the result of encoding an entry, and decodes it again. An entry that cannot be decoded would stop all servers,
// and again at each start.
func reopen(entry []byte, err error) (command, error) {
	if err != nil {
		return command{}, err
	}
	cmd, err := open(entry)
	if err != nil {
		return command{}, fmt.Errorf("fsm: the request cannot be stored: %w", err)
	}
	return cmd, nil
}

// decide runs a request about data that only Lictor has, and returns the entries that have the same effect. The request runs
// as its entry of format 1 would, so that both formats store the same values: times in UTC, for example.
func (f *FSM) decide(t MessageType, body any) (*Prepared, error) {
	cmd, err := reopen(encodeFormat1(t, body))
	if err != nil {
		return nil, err
	}
	store := f.State()
	if store.MayGoBack() {
		if t == ACLTokenUses { // only for information
			return &Prepared{Decided: true}, nil
		}
		return nil, wire.ErrMayGoBack
	}
	w := store.Begin()
	defer w.Abort()
	answer := cmd.apply(w, 0)
	if err, failed := answer.(error); failed {
		return nil, err
	}
	changes, err := w.MetadataChanges()
	if err != nil {
		return nil, err
	}
	p := &Prepared{Answer: answer, Decided: true}
	for _, c := range changes {
		p.Entries = append(p.Entries, MetadataEntry(c))
	}
	return p, nil
}

// MetadataEntry returns the entry for a change of the system metadata.
func MetadataEntry(c state.MetadataChange) []byte {
	m := &metadataRequest{Op: "upsert", Entry: state.Metadata{Key: c.Key, Value: string(c.Value)}}
	if c.Value == nil {
		m.Op = "delete"
	}
	entry, _ := encodeEntry(systemMetadata, m) // it has only texts and numbers
	return entry
}

// FinishTakeover returns the entry that lets a cluster use everything that only Lictor has.
func FinishTakeover() []byte {
	return MetadataEntry(state.MetadataChange{Key: state.FinishedKey, Value: []byte("true")})
}

// TakesNotes reports whether the log may have the notes about lost servers and backups. Servers of Consul and those with
// format 1 could not read them.
func (f *FSM) TakesNotes() bool { return !f.Format1() && !f.State().MayGoBack() }

package fsm

import (
	"fmt"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Prepared is a request that is ready for the log.
type Prepared struct {
	// Entries are written one after the other. There is more than one only for changes of own data that
	// concern several objects; if the leader stops between them, the request can be repeated.
	Entries [][]byte
	// Answer is the answer of the request if there is no entry, or if Decided.
	Answer  any
	Decided bool
}

// LeaderDecides reports whether requests of this type change data that only this program has. The leader decides about
// them, one at a time: between Encode and the end of the last Apply, there must be no other one.
func (t MessageType) LeaderDecides() bool {
	_, own := ownCommands[t]
	return own
}

// Encode returns the log entries for a request. The request may be a value or a pointer. The entries do not
// contain the request's token.
func (f *FSM) Encode(t MessageType, msg any) (*Prepared, error) {
	if !f.Format1() {
		if t.LeaderDecides() {
			return f.decide(t, msg)
		}
		body, err := bodyOf(t, msg)
		if err == nil {
			err = checkRelease(f.State(), body)
		}
		if err != nil {
			return nil, err
		}
		return one(encodeFamily(t, body))
	}
	return one(encodeFirst(t, msg))
}

func one(entry []byte, err error) (*Prepared, error) {
	if err != nil {
		return nil, err
	}
	// An entry that cannot be decoded would stop all servers, and again at each start.
	if _, err := open(entry); err != nil {
		return nil, fmt.Errorf("fsm: the request cannot be stored: %w", err)
	}
	return &Prepared{Entries: [][]byte{entry}}, nil
}

// decide runs a request about own data, and returns the entries that have the same effect.
func (f *FSM) decide(t MessageType, msg any) (*Prepared, error) {
	entry, err := encodeFirst(t, msg)
	if err != nil {
		return nil, err
	}
	cmd, err := openFirst(entry)
	if err != nil {
		return nil, fmt.Errorf("fsm: the request cannot be stored: %w", err)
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
	changes, err := w.OwnChanges()
	if err != nil {
		return nil, err
	}
	p := &Prepared{Answer: answer, Decided: true}
	for _, c := range changes {
		entry, err := encodeMetadata(c)
		if err != nil {
			return nil, err
		}
		p.Entries = append(p.Entries, entry)
	}
	return p, nil
}

func encodeMetadata(c state.MetadataChange) ([]byte, error) {
	m := &metadataRequest{Op: "upsert", Entry: metadata{Key: c.Key, Value: string(c.Value)}}
	if c.Value == nil {
		m.Op = "delete"
	}
	return encodeWith(&familyEncoders, []byte{byte(systemMetadata)}, m)
}

// FinishTakeover returns the entry that lets a cluster use everything that only this program has.
func FinishTakeover() ([]byte, error) { return encodeMetadata(state.FinishTakeover()) }

// NoteLost returns the entry that replaces the lost servers.
func NoteLost(l state.Lost) ([]byte, error) { return encodeMetadata(l.Change()) }

// NoteBackups returns the entry that replaces the note about backups.
func NoteBackups(b state.Backups) ([]byte, error) { return encodeMetadata(b.Change()) }

// ForgetServersToken returns the entry that deletes the secret that Consul's servers use among themselves.
func ForgetServersToken() ([]byte, error) {
	return encodeMetadata(state.MetadataChange{Key: state.ManagementToken})
}

// BeginFormat2 returns the entry with which a cluster begins to write the family's format.
func BeginFormat2() ([]byte, error) {
	return encodeWith(&familyEncoders, []byte{byte(systemMetadata)}, &metadataRequest{Op: "upsert", Entry: metadata{Key: state.LictorPrefix + "format", Value: "2"}})
}

package fsm

import (
	"fmt"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The log has the format of the family's other programs, so that they can read it: a type, and a body in
// msgpack with the names of the fields. A server of theirs stops for good if it cannot decode an entry.
// Unknown fields are no problem.

// encodeFamily returns the entry for what bodyOf has made of a request.
func encodeFamily(t MessageType, body any) ([]byte, error) {
	switch m := body.(type) {
	case *TombstoneRequest:
		body = &familyTombstones{Op: "reap", ReapIndex: m.ReapIndex}
	case *CoordinateBatchRequest:
		body, t = m.Updates, t|mayIgnore
	}
	addHashes(body)
	b, err := encodeWith(&familyEncoders, []byte{byte(t)}, body)
	if err != nil {
		return nil, fmt.Errorf("fsm: encode %T: %w", body, err)
	}
	return b, nil
}

type familyTombstones struct {
	Datacenter, Op string
	ReapIndex      uint64
}

// readable reports whether this program can apply the family's entries of a type.
func readable(t MessageType) bool {
	_, ok := familyOpener(t)
	return ok
}

func familyOpener(t MessageType) (opener, bool) {
	t &^= mayIgnore
	if open, ok := familyCommands[t]; ok {
		return open, true
	}
	if open, ok := commands[t]; ok {
		return open, true
	}
	e, ok := aclEntries[t]
	return e.open, ok
}

// unknown returns the error for an entry that this program cannot apply.
func unknown(t MessageType) error {
	what := "only a newer version or another program of the family knows it"
	if t == 10 || t >= 64 {
		what = "it belongs to the enterprise edition of another program"
	}
	return fmt.Errorf("%w of type %d: %s", ErrUnknownEntry, t, what)
}

// unused reports whether entries of a type belong to cluster peering or to resources. This program does not keep them,
// but stopping would be worse: in a cluster that is taken over, all its servers would stop together.
func unused(t MessageType) bool { return t >= 35 && t <= 40 || t == 42 }

// featureGates is the type with which leaders of Consul 2.1 turn features on. This program has none of them. Snapshots
// of Consul have the gates as system metadata, which it keeps.
const featureGates = 45 | mayIgnore

// openFamily decodes an entry.
func openFamily(b []byte) (command, error) {
	t := MessageType(b[0])
	open, ok := familyOpener(t)
	switch {
	case !ok && (t&mayIgnore != 0 || unused(t)):
		return command{t: t, skip: true}, nil
	case !ok:
		return command{}, unknown(t)
	}
	cmd, err := open(decodeFamily, b[1:])
	if err != nil {
		return command{}, fmt.Errorf("%w: type %d: %w", ErrCorruptEntry, t, err)
	}
	cmd.t = t &^ mayIgnore
	return cmd, nil
}

// familyCommands are those of the types whose bodies differ from format 1, or do not exist there.
var familyCommands = map[MessageType]opener{
	KVS: func(decode decoder, body []byte) (command, error) {
		m := new(wire.KVSRequest)
		if err := decode(body, m); err != nil {
			return command{}, err
		}
		return kvsCommand(m.Op, &m.DirEnt)
	},
	CoordinateBatch: entryOf(func(w *state.Write, idx uint64, m *[]*wire.Coordinate) any {
		return result(w.CoordinateBatchUpdate(idx, *m))
	}),
	Txn: func(decode decoder, body []byte) (command, error) {
		m := new(wire.TxnRequest)
		if err := decode(body, m); err != nil {
			return command{}, err
		}
		if len(m.Ops) > 0 && m.Ops[0] != nil && *m.Ops[0] == (wire.TxnOp{}) {
			return oldIntentionsCommand(decode, body)
		}
		return command{txn: func(s *state.Store, idx uint64) any {
			results, errs := s.TxnRW(idx, m.Ops)
			return &wire.TxnResponse{Results: results, Errors: errs}
		}}, nil
	},
	oldACL:           entryOf(changeLegacyToken),
	intention:        entryOf(changeIntention),
	connectCA:        entryOf(changeCA),
	connectLeaf:      entryOf(func(_ *state.Write, idx uint64, _ *any) any { return idx }),
	configEntry:      configEntryCommand,
	federationState:  entryOf(changeFederation),
	systemMetadata:   entryOf(changeMetadata),
	manualVirtualIPs: entryOf(changeVirtualIPs),
}

// Types whose entries only the family's other programs write, apart from systemMetadata. Records of most of
// them have the same number in a snapshot.
const (
	oldACL           MessageType = 4
	intention        MessageType = 12
	connectCA        MessageType = 13
	connectLeaf      MessageType = 21
	configEntry      MessageType = 22
	federationState  MessageType = 30
	systemMetadata   MessageType = 31
	manualVirtualIPs MessageType = 43
)

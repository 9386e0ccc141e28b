package fsm

import (
	"errors"
	"fmt"
	"time"

	"lictor/agent/server/state"
	"lictor/plural"
	"lictor/rpc/wire"
)

// MessageType is the first byte of a log entry.
type MessageType uint8

// The message types. The number of a type never changes, and is never reused. A type needs
// a new version if the meaning of its entries changes, which includes a new operation or
// verb.
const (
	Register        MessageType = 0  // wire.RegisterRequest
	Deregister      MessageType = 1  // wire.DeregisterRequest
	KVS             MessageType = 2  // wire.KVSRequest
	Session         MessageType = 3  // wire.SessionRequest; a new one has its ID
	Tombstone       MessageType = 5  // TombstoneRequest
	CoordinateBatch MessageType = 6  // CoordinateBatchRequest
	PreparedQuery   MessageType = 7  // wire.PreparedQueryRequest; a new one has its ID
	Txn             MessageType = 8  // wire.TxnRequest
	Autopilot       MessageType = 9  // wire.AutopilotSetConfigRequest
	CARoots         MessageType = 13 // wire.CARootsRequest
	JoinToken       MessageType = 64 // JoinTokenRequest
	Revocation      MessageType = 65 // wire.Revocation
	SecurePlan      MessageType = 66 // wire.SecurePlan
	Area            MessageType = 68 // wire.AreaRequest; a new one has its ID

	// mayIgnore is a bit of the type. A server that does not know such a type skips the
	// entry.
	mayIgnore MessageType = 0x80
)

// ErrUnknownEntry means that this server does not know the type of an entry.
var ErrUnknownEntry = errors.New("unknown log entry")

// ErrCorruptEntry means that the body of an entry does not fit its type.
var ErrCorruptEntry = errors.New("corrupt log entry")

// TombstoneRequest removes the tombstones with an index up to and including ReapIndex.
type TombstoneRequest struct{ ReapIndex uint64 }

// CoordinateBatchRequest writes the coordinates that nodes have reported since the last
// batch.
type CoordinateBatchRequest struct{ Updates []*wire.Coordinate }

// JoinTokenRequest creates, revokes or uses a join token. Exactly one field is set.
type JoinTokenRequest struct {
	Create *wire.JoinToken
	Revoke *JoinTokenRevocation
	Use    *state.JoinAttempt
}

// JoinTokenRevocation revokes the join token ID.
type JoinTokenRevocation struct {
	ID   string
	Time time.Time
}

// SaysWhoBelongs reports whether entries of this type say who belongs to the cluster, or what
// the holders of tokens may do. When an operator restores a snapshot, their effect stays (see
// Merge).
func (t MessageType) SaysWhoBelongs() bool {
	_, acl := aclEntries[t]
	return acl || t == ACLTokenUses || t == CARoots || t == JoinToken || t == Revocation || t == SecurePlan
}

// CheckEntry returns an error if this program cannot apply a log entry. It does not decode the body.
func CheckEntry(b []byte) error {
	if len(b) < 2 {
		return fmt.Errorf("%w: %s", ErrCorruptEntry, plural.Count(len(b), "byte"))
	}
	if t := MessageType(b[0]); b[1] != firstVersion && t&mayIgnore == 0 && !readable(t) && !unused(t) {
		return unknown(t)
	}
	return newerVersion(b)
}

// newerVersion returns an error if the second byte is the number of a format after format 1. No value of the
// family begins with such a small number.
func newerVersion(b []byte) error {
	if b[1] != firstVersion && b[1] < 8 {
		return fmt.Errorf("%w: type %d version %d: a newer version of this program wrote it", ErrUnknownEntry, b[0], b[1])
	}
	return nil
}

// open decodes the command of a log entry.
func open(b []byte) (command, error) {
	if len(b) < 2 {
		return command{}, fmt.Errorf("%w: %s", ErrCorruptEntry, plural.Count(len(b), "byte"))
	}
	if b[1] == firstVersion {
		return openFirst(b)
	}
	if err := newerVersion(b); err != nil {
		return command{}, err
	}
	return openFamily(b)
}

func bodyOf(t MessageType, msg any) (any, error) {
	switch t {
	case Register:
		if m, ok := as[wire.RegisterRequest](msg); ok {
			m.WriteRequest = wire.WriteRequest{}
			return &m, nil
		}
	case Deregister:
		if m, ok := as[wire.DeregisterRequest](msg); ok {
			m.WriteRequest = wire.WriteRequest{}
			return &m, nil
		}
	case KVS:
		if m, ok := as[wire.KVSRequest](msg); ok {
			if kvsOps[m.Op] == nil {
				return nil, fmt.Errorf("Invalid KVS operation '%s'", m.Op)
			}
			m.WriteRequest, m.DirEnt = wire.WriteRequest{}, keyTarget(m.Op, m.DirEnt)
			return &m, nil
		}
	case Session:
		if m, ok := as[wire.SessionRequest](msg); ok {
			if m.Op != wire.SessionCreate && m.Op != wire.SessionDestroy {
				return nil, fmt.Errorf("Invalid session operation '%s'", m.Op)
			}
			if m.Op == wire.SessionDestroy {
				m.Session = wire.Session{ID: m.Session.ID}
			}
			m.WriteRequest = wire.WriteRequest{}
			return &m, nil
		}
	case PreparedQuery:
		if m, ok := as[wire.PreparedQueryRequest](msg); ok {
			if queryOps[m.Op] == nil {
				return nil, fmt.Errorf("Invalid prepared query operation '%s'", m.Op)
			}
			m.WriteRequest = wire.WriteRequest{}
			if m.Op == wire.QueryDelete {
				m.Query = wire.PreparedQuery{ID: m.Query.ID}
			}
			if m.Query.Token != "" && !m.KeepToken {
				m.Query.Token = wire.HiddenToken
			}
			return &m, nil
		}
	case Tombstone:
		if m, ok := as[TombstoneRequest](msg); ok {
			return &m, nil
		}
	case CoordinateBatch:
		if m, ok := as[CoordinateBatchRequest](msg); ok {
			return &m, nil
		}
		if u, ok := msg.([]*wire.Coordinate); ok {
			return &CoordinateBatchRequest{u}, nil
		}
	case Txn:
		if m, ok := as[wire.TxnRequest](msg); ok {
			m.WriteRequest, m.Ops = wire.WriteRequest{}, txnTargets(m.Ops)
			return &m, nil
		}
	case Autopilot:
		if m, ok := as[wire.AutopilotSetConfigRequest](msg); ok {
			m.WriteRequest = wire.WriteRequest{}
			return &m, nil
		}
	case CARoots:
		if m, ok := as[wire.CARootsRequest](msg); ok {
			return &m, nil
		}
	case JoinToken:
		if m, ok := as[JoinTokenRequest](msg); ok {
			return &m, nil
		}
	case Revocation:
		if m, ok := as[wire.Revocation](msg); ok {
			return &m, nil
		}
	case SecurePlan:
		if m, ok := as[wire.SecurePlan](msg); ok {
			return &m, nil
		}
	case ACLTokenUses:
		if m, ok := as[ACLTokenUsesRequest](msg); ok {
			return &m, nil
		}
	case Area:
		if m, ok := as[wire.AreaRequest](msg); ok {
			m.WriteRequest = wire.WriteRequest{}
			return &m, nil
		}
	default:
		e, ok := aclEntries[t]
		if !ok {
			return nil, fmt.Errorf("fsm: no message type %d", t)
		}
		if body, ok := e.body(msg); ok {
			return body, nil
		}
	}
	return nil, fmt.Errorf("fsm: a %T in a log entry of type %d", msg, t)
}

// as returns a copy of msg if it is a T or a *T.
func as[T any](msg any) (T, bool) {
	if p, ok := msg.(*T); ok && p != nil {
		return *p, true
	}
	m, ok := msg.(T)
	return m, ok
}

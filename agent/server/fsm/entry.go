package fsm

import (
	"errors"
	"fmt"

	"lictor/agent/server/fsm/oldformat"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// A log entry is a type byte, followed by a msgpack body with named fields. A Consul server that cannot decode an entry
// stops permanently, but it ignores unknown fields, and what follows the body (see writeid.go).

// MessageType is the first byte of a log entry, or the type of a request that the leader decides: the leader evaluates such a
// request, and logs only the result (see decide.go).
type MessageType uint8

// The types of requests. The number of a type never changes, and is never reused. A type needs a new format if the meaning of
// its entries changes, which includes a new operation or verb.
const (
	Register        MessageType = 0 // wire.RegisterRequest
	Deregister      MessageType = 1 // wire.DeregisterRequest
	KVS             MessageType = 2 // wire.KVSRequest
	Session         MessageType = 3 // wire.SessionRequest; the ID is already set
	Tombstone       MessageType = 5 // TombstoneRequest
	CoordinateBatch MessageType = 6 // []*wire.Coordinate
	PreparedQuery   MessageType = 7 // wire.PreparedQueryRequest; the ID is already set
	Txn             MessageType = 8 // wire.TxnRequest
	Autopilot       MessageType = 9 // wire.AutopilotSetConfigRequest

	// The bodies of these contain the secrets of tokens, as in Consul: the log must be kept as safe as the tokens.
	ACLBootstrap         MessageType = 11 // state.ACLBootstrapRequest
	ACLToken             MessageType = 17 // state.ACLTokenSetRequest
	ACLTokenDelete       MessageType = 18
	ACLPolicy            MessageType = 19
	ACLPolicyDelete      MessageType = 20
	ACLRole              MessageType = 23
	ACLRoleDelete        MessageType = 24
	ACLBindingRule       MessageType = 25
	ACLBindingRuleDelete MessageType = 26
	ACLAuthMethod        MessageType = 27
	ACLAuthMethodDelete  MessageType = 28

	// The leader decides these: see LeaderDecides.
	JoinToken    MessageType = 64             // JoinTokenRequest
	Revocation   MessageType = 65             // wire.Revocation
	SecurePlan   MessageType = 66             // wire.SecurePlan
	ACLTokenUses MessageType = 67 | mayIgnore // ACLTokenUsesRequest; only for information
	Area         MessageType = 68             // wire.AreaRequest; the ID is already set
	CARoots      MessageType = 69             // wire.CARootsRequest

	// mayIgnore is a bit of the type. A server that does not know such a type skips the entry.
	mayIgnore MessageType = 0x80
)

// Types whose entries only Consul writes, apart from systemMetadata. Most of these numbers are also the types of the matching
// records in a snapshot.
const (
	legacyToken      MessageType = 4
	intention        MessageType = 12
	connectCA        MessageType = 13
	connectLeaf      MessageType = 21
	configEntry      MessageType = 22
	federationState  MessageType = 30
	systemMetadata   MessageType = 31
	manualVirtualIPs MessageType = 43

	// featureGates is the type with which leaders of Consul 2.1 turn features on. Lictor has none of these features. In
	// Consul's snapshots the gates are system metadata, which Lictor keeps.
	featureGates = 45 | mayIgnore
)

// isPeering reports whether entries of a type belong to cluster peering or to resources. Lictor skips them, except for
// peeringDelete. To stop would be worse: in a cluster that is being taken over, all Lictor servers would stop together.
func isPeering(t MessageType) bool {
	switch t {
	case 35, 36, 37, 38, 39, 40, 42:
		return true
	}
	return false
}

// ErrUnknownEntry means that this server does not know the type of an entry.
var ErrUnknownEntry = errors.New("unknown log entry")

// ErrCorruptEntry means that the body of an entry does not fit its type.
var ErrCorruptEntry = errors.New("corrupt log entry")

// unknownTypeError returns the error for an entry that Lictor cannot apply.
func unknownTypeError(t MessageType) error {
	explanation := "only a newer version of Lictor or Consul knows it"
	if isEnterpriseType := t == 10 || t >= 64; isEnterpriseType {
		explanation = "it belongs to the enterprise edition of another program"
	}
	return fmt.Errorf("%w of type %d: %s", ErrUnknownEntry, t, explanation)
}

// CheckEntry returns an error if Lictor cannot apply a log entry. It does not decode the body.
func CheckEntry(b []byte) error {
	if len(b) < 2 {
		return fmt.Errorf("%w: %s", ErrCorruptEntry, plural.Count(len(b), "byte"))
	}
	switch t := MessageType(b[0]); {
	case oldformat.IsEntry(b): // its type is checked when it is decoded
	case b[1] < 8: // no body of Consul's begins with such a small byte, so it is the number of a later format of Lictor
		return fmt.Errorf("%w: type %d version %d: a newer version of this program wrote it", ErrUnknownEntry, b[0], b[1])
	case typeInLog(t) == nil && t&mayIgnore == 0 && !isPeering(t):
		return unknownTypeError(t)
	}
	return nil
}

// typeInLog returns the row of entryTypes for the first byte of an entry of format 2, or nil if there is none. It returns nil
// for the types that the leader decides, because they reach the log only as system metadata.
func typeInLog(t MessageType) *entryType {
	if row := entryTypes[t&^mayIgnore]; row != nil && row.source != decision {
		return row
	}
	return nil
}

// decodeEntry decodes the command of a log entry. It returns a command without a row for an entry that may be skipped.
func decodeEntry(b []byte) (command, error) {
	if err := CheckEntry(b); err != nil {
		return command{}, err
	}
	if oldformat.IsEntry(b) {
		return format1Command(b)
	}
	t := MessageType(b[0])
	if t == peeringDelete {
		return deletePeeringCommand(b[1:]), nil
	}
	row := typeInLog(t)
	if row == nil {
		return command{changesMesh: isPeering(t)}, nil
	}
	cmd, err := decodeCommand(row, b[1:])
	if err != nil {
		return command{}, fmt.Errorf("%w: type %d: %w", ErrCorruptEntry, t, err)
	}
	cmd.row = row
	return cmd, nil
}

// decodeCommand decodes the body of an entry of format 2, and returns its command.
func decodeCommand(row *entryType, encoded []byte) (command, error) {
	body := row.newBody()
	rest, err := cutConsul(encoded, body)
	if err != nil {
		return command{}, err
	}
	// Consul before 1.9 can put intentions into a transaction, which then has to be decoded again, into another type.
	if m, ok := body.(*wire.TxnRequest); ok && hasOldIntentions(m) {
		return oldIntentionsCommand(encoded)
	}
	cmd, err := row.command(body)
	cmd.body = body
	cmd.id, cmd.hasID = parseWriteID(rest)
	return cmd, err
}

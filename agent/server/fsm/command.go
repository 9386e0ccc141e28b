package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has the table entryTypes, which says for each type of log entry how its body is decoded, which operation of the state
// store it runs, and which metric times it.

// command is a decoded log entry. Either apply or txn is set. The zero value is an entry that is skipped.
type command struct {
	row   *entryType                           // the row of the entry's type in entryTypes
	apply func(w *state.Write, idx uint64) any // runs in a write that it may share with other entries
	txn   func(s *state.Store, idx uint64) any // runs as a write of its own
	op    string                               // what the entry does, for the types that do several things

	changesMesh bool // the entry turns the mesh data into a draft: see consul_mesh.go

	body  any
	id    WriteID
	hasID bool
}

// entryType describes one message type. It is a row of the table entryTypes.
type entryType struct {
	source          source
	survivesRestore bool // the effect survives an operator's restore: see SurvivesRestore
	// metric names the timer for applying these entries. Consul documents these names. If several types or operations
	// share a name, the label "op" tells them apart.
	metric []string
	op     string

	newBody func() any                      // returns a pointer to an empty body
	bodyOf  func(msg any) any               // returns a pointer to a copy of msg, or nil if msg has another type
	command func(body any) (command, error) // fails if this release does not know the operation in the body
}

// source says where the entries of a type come from.
type source uint8

const (
	request   source = iota // Encode writes the request as it is
	decision                // Encode runs the request, and writes the result as system metadata
	noRequest               // Encode refuses the type; only Consul writes these entries, except for systemMetadata (see MetadataEntry)
)

// entryTypes has all types of requests and log entries. withOps, inBatch and aclType make a row, and timed adds its metric.
var entryTypes = map[MessageType]*entryType{
	Register:        inBatch(request, (*state.Write).EnsureRegistration).timed("register"),
	Deregister:      inBatch(request, deregister).timed("deregister"),
	KVS:             withOps(request, kvsCommand).timed("kvs"),
	Session:         withOps(request, sessionCommand).timed("session"),
	Tombstone:       inBatch(request, reapTombstones).timed("tombstone").labeled("reap"),
	CoordinateBatch: inBatch(request, updateCoordinates).timed("coordinate", "batch-update"),
	PreparedQuery:   withOps(request, queryCommand).timed("prepared-query"),
	Txn:             withOps(request, txnCommand).timed("txn"),
	Autopilot:       inBatch(request, setAutopilot).timed("autopilot"),

	ACLBootstrap:         aclType((*state.Store).ACLBootstrap),
	ACLToken:             aclType((*state.Store).ACLTokenSet).timed("acl", "token").labeled("upsert"),
	ACLTokenDelete:       aclType((*state.Store).ACLTokenDelete).timed("acl", "token").labeled("delete"),
	ACLPolicy:            aclType((*state.Store).ACLPolicySet).timed("acl", "policy").labeled("upsert"),
	ACLPolicyDelete:      aclType((*state.Store).ACLPolicyDelete).timed("acl", "policy").labeled("delete"),
	ACLRole:              aclType((*state.Store).ACLRoleSet).timed("acl", "role").labeled("upsert"),
	ACLRoleDelete:        aclType((*state.Store).ACLRoleDelete).timed("acl", "role").labeled("delete"),
	ACLBindingRule:       aclType((*state.Store).ACLBindingRuleSet).timed("acl", "bindingrule").labeled("upsert"),
	ACLBindingRuleDelete: aclType((*state.Store).ACLBindingRuleDelete).timed("acl", "bindingrule").labeled("delete"),
	ACLAuthMethod:        aclType((*state.Store).ACLAuthMethodSet).timed("acl", "authmethod").labeled("upsert"),
	ACLAuthMethodDelete:  aclType((*state.Store).ACLAuthMethodDelete).timed("acl", "authmethod").labeled("delete"),

	JoinToken:    withOps(decision, joinTokenCommand).survivingRestore(),
	Revocation:   inBatch(decision, (*state.Write).Revoke).survivingRestore(),
	SecurePlan:   inBatch(decision, (*state.Write).SecurePlanCAS).survivingRestore(),
	ACLTokenUses: inBatch(decision, recordTokenUses).survivingRestore(),
	Area:         inBatch(decision, changeArea),
	CARoots:      inBatch(decision, replaceCARoots).survivingRestore(),

	legacyToken:      inBatch(noRequest, changeLegacyToken),
	intention:        withOps(noRequest, intentionCommand),
	connectCA:        inBatch(noRequest, changeCA),
	connectLeaf:      inBatch(noRequest, func(_ *state.Write, idx uint64, _ *any) any { return idx }), // changes nothing
	configEntry:      withOps(noRequest, configEntryCommand),
	federationState:  inBatch(noRequest, changeFederation),
	systemMetadata:   inBatch(noRequest, changeMetadata),
	manualVirtualIPs: withOps(noRequest, virtualIPsCommand),
}

// withOps returns the row of a type whose body is a T, and that has several operations. commandOf chooses the command for a body.
func withOps[T any](origin source, commandOf func(m *T) (command, error)) *entryType {
	return &entryType{
		source:  origin,
		newBody: func() any { return new(T) },
		bodyOf: func(msg any) any {
			if p, ok := msg.(*T); ok && p != nil {
				return new(*p)
			}
			if m, ok := msg.(T); ok {
				return &m
			}
			return nil
		},
		command: func(body any) (command, error) { return commandOf(body.(*T)) },
	}
}

// inBatch is like withOps, for a type whose entries all run apply, and may share a write with other entries.
func inBatch[T, Result any](origin source, apply func(w *state.Write, idx uint64, m *T) Result) *entryType {
	return withOps(origin, func(m *T) (command, error) {
		return command{apply: func(w *state.Write, idx uint64) any { return apply(w, idx, m) }}, nil
	})
}

// aclType is like withOps, for an ACL type. Each entry is a transaction of its own: it is applied completely or not at all.
func aclType[T any](apply func(s *state.Store, idx uint64, m *T) error) *entryType {
	return withOps(request, func(m *T) (command, error) {
		return command{txn: func(s *state.Store, idx uint64) any { return apply(s, idx, m) }}, nil
	}).survivingRestore()
}

func (e *entryType) survivingRestore() *entryType {
	e.survivesRestore = true
	return e
}

// timed sets the name of the row's timer to "fsm" followed by metric.
func (e *entryType) timed(metric ...string) *entryType {
	e.metric = append([]string{"fsm"}, metric...)
	return e
}

// labeled sets the label "op" of the row's timer. A row whose commands set their own op does not need it.
func (e *entryType) labeled(op string) *entryType {
	e.op = op
	return e
}

// SurvivesRestore reports whether requests of this type change the membership of the cluster or its ACLs. Their effect
// survives an operator's restore of a snapshot (see Merge).
func (t MessageType) SurvivesRestore() bool {
	return entryTypes[t] != nil && entryTypes[t].survivesRestore
}

// LeaderDecides reports whether requests of this type change data that only Lictor has. The leader evaluates such a
// request in Encode, and logs only the result. These requests must be serialized: no other such request may run between Encode
// and the end of the last Apply.
func (t MessageType) LeaderDecides() bool {
	return entryTypes[t] != nil && entryTypes[t].source == decision
}

// measure reports how long the entry took.
func (c *command) measure(begun time.Time) {
	if c.row.metric == nil {
		return
	}
	var labels []metrics.Label
	if op := cmp.Or(c.op, c.row.op); op != "" {
		labels = []metrics.Label{{Name: "op", Value: op}}
	}
	metrics.MeasureSinceWithLabels(c.row.metric, begun, labels)
}

func deregister(w *state.Write, idx uint64, m *wire.DeregisterRequest) any {
	w.Deregister(idx, m)
	return nil
}

// kvsCommand returns the command for a write to the key-value store. The result of an operation without a condition is an error or
// nil. The other operations return an error, or a bool that says whether the condition held.
func kvsCommand(m *wire.KVSRequest) (command, error) {
	if !state.ChangesKeys(m.Op) {
		return command{}, fmt.Errorf("%w: KVS operation %q", ErrUnknownEntry, m.Op)
	}
	return command{op: string(m.Op), apply: func(w *state.Write, idx uint64) any {
		conditionHeld, err := w.KVS(idx, m.Op, &m.DirEnt)
		unconditional := m.Op == wire.KVSet || m.Op == wire.KVDelete || m.Op == wire.KVDeleteTree
		if err != nil || unconditional {
			return err
		}
		return conditionHeld
	}}, nil
}

func sessionCommand(m *wire.SessionRequest) (command, error) {
	if m.Op == wire.SessionDestroy {
		return command{op: m.Op, apply: func(w *state.Write, idx uint64) any {
			w.SessionDestroy(idx, m.Session.ID)
			return nil
		}}, nil
	}
	return command{op: wire.SessionCreate, apply: func(w *state.Write, idx uint64) any {
		if err := w.SessionCreate(idx, &m.Session); err != nil {
			return err
		}
		return m.Session.ID
	}}, nil
}

func reapTombstones(w *state.Write, idx uint64, m *TombstoneRequest) any {
	w.ReapTombstones(idx, m.ReapIndex)
	return nil
}

func updateCoordinates(w *state.Write, idx uint64, m *[]*wire.Coordinate) any {
	w.CoordinateBatchUpdate(idx, *m)
	return nil
}

var queryOps = map[string]func(w *state.Write, idx uint64, q *wire.PreparedQuery) error{
	wire.QueryCreate: (*state.Write).PreparedQueryCreate,
	wire.QueryUpdate: (*state.Write).PreparedQueryUpdate,
	wire.QueryDelete: func(w *state.Write, idx uint64, q *wire.PreparedQuery) error { return w.PreparedQueryDelete(idx, q.ID) },
}

func queryCommand(m *wire.PreparedQueryRequest) (command, error) {
	op := queryOps[m.Op]
	if op == nil {
		return command{}, fmt.Errorf("%w: prepared query operation %q", ErrUnknownEntry, m.Op)
	}
	return command{op: m.Op, apply: func(w *state.Write, idx uint64) any { return op(w, idx, &m.Query) }}, nil
}

func txnCommand(m *wire.TxnRequest) (command, error) {
	return command{txn: func(s *state.Store, idx uint64) any { return txnResponse(s.TxnRW(idx, m.Ops)) }}, nil
}

func txnResponse(results []*wire.TxnResult, errs []*wire.TxnError) *wire.TxnResponse {
	return &wire.TxnResponse{Results: results, Errors: errs}
}

func setAutopilot(w *state.Write, idx uint64, m *wire.AutopilotSetConfigRequest) any {
	return w.AutopilotSetConfig(idx, m.Config, m.CAS)
}

func joinTokenCommand(m *JoinTokenRequest) (command, error) {
	switch {
	case m.Create != nil:
		return command{apply: func(w *state.Write, idx uint64) any { return w.JoinTokenCreate(idx, m.Create) }}, nil
	case m.Revoke != nil:
		return command{apply: func(w *state.Write, idx uint64) any { return w.JoinTokenRevoke(idx, m.Revoke.ID, m.Revoke.Time) }}, nil
	case m.Use != nil:
		return command{apply: func(w *state.Write, idx uint64) any { return w.JoinTokenUse(idx, m.Use) }}, nil
	case len(m.Uses) > 0:
		return command{apply: func(w *state.Write, idx uint64) any { return w.JoinTokenUseAll(idx, m.Uses) }}, nil
	}
	return command{}, fmt.Errorf("%w: an operation on join tokens", ErrUnknownEntry)
}

func replaceCARoots(w *state.Write, idx uint64, m *wire.CARootsRequest) any {
	return w.CARootsCAS(idx, m.Index, m.Roots)
}

func changeArea(w *state.Write, idx uint64, m *wire.AreaRequest) any {
	if m.Op == wire.AreaDelete {
		return w.AreaDelete(idx, m.Area.ID)
	}
	return w.AreaSet(idx, &m.Area)
}

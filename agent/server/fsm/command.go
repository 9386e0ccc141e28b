package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// command is a decoded log entry. Either apply or txn is set. The zero value is an entry that is passed over.
type command struct {
	row   *entryType
	apply func(w *state.Write, idx uint64) any // runs as part of a write
	txn   func(s *state.Store, idx uint64) any // runs as a write of its own
	op    string                               // what the entry does, for the types that do several things
}

// entryType has the facts about one message type.
type entryType struct {
	source source
	stays  bool // see SaysWhoBelongs
	// metric says how long the entries take to apply. Consul documents these names. Where one stands for several types or
	// operations, the label "op" tells them apart.
	metric []string
	op     string

	newBody func() any                      // returns a pointer to an empty body
	bodyOf  func(msg any) any               // returns a pointer to a copy of a request, or nil if that is of another type
	command func(body any) (command, error) // fails if this release does not know the operation in the body
}

// source says where the entries of a type come from.
type source uint8

const (
	request   source = iota // Encode writes the request as it is
	decision                // Encode runs the request, and writes the result as system metadata
	noRequest               // Consul writes them
)

// entryTypes has all types of requests and log entries.
var entryTypes = map[MessageType]*entryType{
	Register:        inBatch(request, (*state.Write).EnsureRegistration).timed("", "register"),
	Deregister:      inBatch(request, deregister).timed("", "deregister"),
	KVS:             withOps(request, kvsCommand).timed("", "kvs"),
	Session:         withOps(request, sessionCommand).timed("", "session"),
	Tombstone:       inBatch(request, reapTombstones).timed("reap", "tombstone"),
	CoordinateBatch: inBatch(request, updateCoordinates).timed("", "coordinate", "batch-update"),
	PreparedQuery:   withOps(request, queryCommand).timed("", "prepared-query"),
	Txn:             withOps(request, txnCommand).timed("", "txn"),
	Autopilot:       inBatch(request, setAutopilot).timed("", "autopilot"),

	ACLBootstrap:         ofACL((*state.Store).ACLBootstrap),
	ACLToken:             ofACL((*state.Store).ACLTokenSet).timed("upsert", "acl", "token"),
	ACLTokenDelete:       ofACL((*state.Store).ACLTokenDelete).timed("delete", "acl", "token"),
	ACLPolicy:            ofACL((*state.Store).ACLPolicySet).timed("upsert", "acl", "policy"),
	ACLPolicyDelete:      ofACL((*state.Store).ACLPolicyDelete).timed("delete", "acl", "policy"),
	ACLRole:              ofACL((*state.Store).ACLRoleSet).timed("upsert", "acl", "role"),
	ACLRoleDelete:        ofACL((*state.Store).ACLRoleDelete).timed("delete", "acl", "role"),
	ACLBindingRule:       ofACL((*state.Store).ACLBindingRuleSet).timed("upsert", "acl", "bindingrule"),
	ACLBindingRuleDelete: ofACL((*state.Store).ACLBindingRuleDelete).timed("delete", "acl", "bindingrule"),
	ACLAuthMethod:        ofACL((*state.Store).ACLAuthMethodSet).timed("upsert", "acl", "authmethod"),
	ACLAuthMethodDelete:  ofACL((*state.Store).ACLAuthMethodDelete).timed("delete", "acl", "authmethod"),

	JoinToken:    withOps(decision, joinTokenCommand).staying(),
	Revocation:   inBatch(decision, (*state.Write).Revoke).staying(),
	SecurePlan:   inBatch(decision, (*state.Write).SecurePlanCAS).staying(),
	ACLTokenUses: inBatch(decision, noteTokenUses).staying(),
	Area:         inBatch(decision, changeArea),
	CARoots:      inBatch(decision, replaceCARoots).staying(),

	legacyToken:      inBatch(noRequest, changeLegacyToken),
	intention:        inBatch(noRequest, changeIntention),
	connectCA:        inBatch(noRequest, changeCA),
	connectLeaf:      inBatch(noRequest, func(_ *state.Write, idx uint64, _ *any) any { return idx }),
	configEntry:      withOps(noRequest, configEntryCommand),
	federationState:  inBatch(noRequest, changeFederation),
	systemMetadata:   inBatch(noRequest, changeMetadata),
	manualVirtualIPs: inBatch(noRequest, changeVirtualIPs),
}

// withOps returns the row of a type whose body is a T, and whose command depends on the body.
func withOps[T any](from source, commandOf func(m *T) (command, error)) *entryType {
	return &entryType{
		source:  from,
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

// inBatch is like withOps, for a type whose command is always apply.
func inBatch[T, Result any](from source, apply func(w *state.Write, idx uint64, m *T) Result) *entryType {
	return withOps(from, func(m *T) (command, error) {
		return command{apply: func(w *state.Write, idx uint64) any { return apply(w, idx, m) }}, nil
	})
}

// ofACL is like withOps, for a type of access control. Each of its entries is written as a whole, or has no effect.
func ofACL[T any](apply func(s *state.Store, idx uint64, m *T) error) *entryType {
	return withOps(request, func(m *T) (command, error) {
		return command{txn: func(s *state.Store, idx uint64) any { return apply(s, idx, m) }}, nil
	}).staying()
}

func (e *entryType) staying() *entryType {
	e.stays = true
	return e
}

func (e *entryType) timed(op string, metric ...string) *entryType {
	e.op, e.metric = op, append([]string{"fsm"}, metric...)
	return e
}

// SaysWhoBelongs reports whether requests of this type say who belongs to the cluster, or what the holders of tokens may do.
// When an operator restores a snapshot, their effect stays (see Merge).
func (t MessageType) SaysWhoBelongs() bool { return entryTypes[t] != nil && entryTypes[t].stays }

// LeaderDecides reports whether requests of this type change data that only Lictor has. The leader decides about
// them, one at a time: between Encode and the end of the last Apply, there must be no other one.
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

func kvsCommand(m *wire.KVSRequest) (command, error) {
	if !state.ChangesKeys(m.Op) {
		return command{}, fmt.Errorf("%w: KVS operation %q", ErrUnknownEntry, m.Op)
	}
	return command{op: string(m.Op), apply: func(w *state.Write, idx uint64) any {
		done, err := w.KVS(idx, m.Op, &m.DirEnt)
		if err != nil || m.Op == wire.KVSet || m.Op == wire.KVDelete || m.Op == wire.KVDeleteTree { // these have no condition
			return err
		}
		return done
	}}, nil
}

func sessionCommand(m *wire.SessionRequest) (command, error) {
	if m.Op == wire.SessionDestroy {
		return command{op: m.Op, apply: func(w *state.Write, idx uint64) any { w.SessionDestroy(idx, m.Session.ID); return nil }}, nil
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

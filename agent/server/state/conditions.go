package state

import (
	"errors"
	"math"
	"slices"

	"lictor/rpc/wire"
)

// This file keeps the indexes of nodes, services and checks out of the conditions in the log. Servers agree about the content of the
// catalog, but not about its indexes: Consul before 1.10 assigns new ones when it restores a snapshot, and releases of both programs
// disagree about whether a write changes an object. So only the leader compares an index, and it logs the outcome.

var errStaleIndex = errors.New("index is stale")

// impossibleIndex makes a condition fail on every server.
const impossibleIndex = math.MaxUint64

// unconditionalVerbs has what each verb with a condition does if the condition holds.
var unconditionalVerbs = map[string]string{wire.VerbCAS: wire.VerbSet, wire.VerbDeleteCAS: wire.VerbDelete}

// InCatalog reports whether op is about a node, a service or a check.
func InCatalog(op *wire.TxnOp) bool {
	return op != nil && op.KV == nil && (op.Node != nil || op.Service != nil || op.Check != nil)
}

// ComparesCatalogIndex reports whether the outcome of op depends on an index in the catalog. The index 0 asks only whether an
// object exists.
func ComparesCatalogIndex(op *wire.TxnOp) bool {
	if !InCatalog(op) {
		return false
	}
	_, verb, index := copyCatalogOp(op)
	return unconditionalVerbs[*verb] != "" && *index != 0
}

// copyCatalogOp returns a copy of an operation in the catalog, and pointers to the verb and the expected index in that copy.
func copyCatalogOp(op *wire.TxnOp) (copied *wire.TxnOp, verb *string, index *uint64) {
	switch {
	case op.Node != nil:
		n := *op.Node
		return &wire.TxnOp{Node: &n}, &n.Verb, &n.Node.ModifyIndex
	case op.Service != nil:
		s := *op.Service
		return &wire.TxnOp{Service: &s}, &s.Verb, &s.Service.ModifyIndex
	}
	c := *op.Check
	return &wire.TxnOp{Check: &c}, &c.Verb, &c.Check.ModifyIndex
}

// DecideConditions returns operations that have the same result as ops in this store, whatever the indexes in the catalog are. A
// condition that holds is removed, and one that fails gets an index that no object has. The catalog must not change until the
// operations are applied.
func (s *Store) DecideConditions(ops []*wire.TxnOp) []*wire.TxnOp {
	if !slices.ContainsFunc(ops, ComparesCatalogIndex) {
		return ops
	}
	trial := s.Begin() // each operation sees the earlier ones
	defer trial.Abort()
	decided := slices.Clone(ops)
	for i, op := range ops {
		if !InCatalog(op) {
			continue
		}
		_, err := trial.runOp(0, op) // a changed object gets the index 0, which none of the conditions expects
		if !ComparesCatalogIndex(op) {
			continue
		}
		copied, verb, index := copyCatalogOp(op)
		if errors.Is(err, errStaleIndex) {
			*index = impossibleIndex
		} else {
			*verb, *index = unconditionalVerbs[*verb], 0
		}
		decided[i] = copied
	}
	return decided
}

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lictor/rpc/wire"
)

type opKind string

const (
	opRead    opKind = "read"
	opRestore opKind = "restore"
	opPut            = opKind(wire.KVSet)
	opCAS            = opKind(wire.KVCAS)
	opLock           = opKind(wire.KVLock)
	opUnlock         = opKind(wire.KVUnlock)
)

// content is what a key holds.
type content struct {
	writer uint64 // the operation that has written the value; 0 if there is no such key
	holder string // the session that has the lock
}

// input is what an operation does to one key.
type input struct {
	kind     opKind
	key      string
	expected version // of a check-and-set
	session  string  // of a lock or an unlock
	content  content // of a restore
}

type output struct {
	content         content // of a read
	conditionFailed bool
}

// operation is a request of a client. Its times count the events of the history, because many have the same simulated time.
type operation struct {
	number uint64
	inputs []input // only a restore has several
	began  time.Time

	call, answered, applied int64 // 0 means never
	answer, result          output
	refused                 bool // the client was told that nothing was done
}

// history has all operations of a run. Its methods may be called from any goroutine.
type history struct {
	mu    sync.Mutex // guards the fields below, and those of the operations
	clock int64
	ops   []*operation
}

func (h *history) tickLocked() int64 {
	h.clock++
	return h.clock
}

func (h *history) begin(inputs ...input) *operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	op := &operation{number: uint64(len(h.ops) + 1), inputs: inputs, began: time.Now(), call: h.tickLocked()}
	h.ops = append(h.ops, op)
	return op
}

func (h *history) succeed(op *operation, answer output) {
	h.mu.Lock()
	defer h.mu.Unlock()
	op.answered, op.answer = h.tickLocked(), answer
}

func (h *history) refuse(ops []*operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, op := range ops {
		op.refused = true
	}
}

// tookEffect notes that a server has applied a write. It returns false if that is known already, or if there is no such operation.
func (h *history) tookEffect(number uint64, result output) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if number == 0 || number > uint64(len(h.ops)) || h.ops[number-1].applied != 0 {
		return false
	}
	op := h.ops[number-1]
	op.applied, op.result = h.tickLocked(), result
	return true
}

// check returns an error if the clients were told something that is not true.
//
// A client that got no answer does not know whether its write was done, but the applied log does. Such a write is left out if no server
// has applied it, and otherwise it ends when the first one has. And the writes must be linearized in the order of the log. Both
// make the check stricter.
func (h *history) check() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	byKey := map[string][]keyOperation{}
	writesOfKey := map[string]int{}
	for _, op := range slices.SortedFunc(slices.Values(h.ops), func(a, b *operation) int { return cmp.Compare(a.applied, b.applied) }) {
		writes := op.inputs[0].kind != opRead
		end, out := op.answered, op.answer
		switch {
		case op.refused && op.applied != 0:
			return fmt.Errorf("operation %d of %s was applied, but its client was told that nothing was done", op.number, clock(op.began))
		case writes && op.answered != 0 && op.applied == 0:
			return fmt.Errorf("operation %d of %s was acknowledged, and is gone", op.number, clock(op.began))
		case op.answered == 0 && op.applied == 0:
			continue
		case op.answered == 0:
			end, out = op.applied, op.result
		}
		for _, in := range op.inputs {
			byKey[in.key] = append(byKey[in.key], keyOperation{
				input: in, out: out, number: op.number, began: op.began, call: op.call, end: end, position: writesOfKey[in.key],
			})
			if writes {
				writesOfKey[in.key]++
			}
		}
	}
	for key, ops := range byKey {
		if ordered, left := linearize(ops); len(left) > 0 {
			return fmt.Errorf("the history of the key %q is not linearizable:\n%s", key, explain(ordered, left))
		}
	}
	return nil
}

func clock(t time.Time) string { return t.Format(timeFormat) }

func TestHistoryCheckFindsWhatIsWrong(t *testing.T) {
	put, lock := input{kind: opPut}, func(session string) input { return input{kind: opLock, session: session} }
	applied := func(h *history, in input) *operation {
		op := h.begin(in)
		h.tookEffect(op.number, output{})
		return op
	}
	done := func(h *history, in input) { h.succeed(applied(h, in), output{}) }
	read := func(h *history, writer uint64) {
		h.succeed(h.begin(input{kind: opRead}), output{content: content{writer: writer}})
	}
	for _, row := range []struct {
		name  string
		story func(h *history)
		wrong bool
	}{
		{"a read of the last write", func(h *history) { done(h, put); done(h, put); read(h, 2) }, false},
		{"a stale read", func(h *history) { done(h, put); done(h, put); read(h, 1) }, true},
		{"a read of a write without an answer", func(h *history) { applied(h, put); read(h, 1) }, false},
		{"a read of a write that was never applied", func(h *history) { h.begin(put); read(h, 1) }, true},
		{"an acknowledged write that is gone", func(h *history) { h.succeed(h.begin(put), output{}) }, true},
		{"a refused write that was applied", func(h *history) { h.refuse([]*operation{applied(h, put)}) }, true},
		{"two winners of a check-and-set", func(h *history) { done(h, input{kind: opCAS}); done(h, input{kind: opCAS}) }, true},
		{"two holders of a lock", func(h *history) { done(h, lock("a")); done(h, lock("b")) }, true},
		{"a read after a restore", func(h *history) { done(h, put); done(h, input{kind: opRestore}); read(h, 0) }, false},
		{"a restore that is undone", func(h *history) { done(h, put); done(h, input{kind: opRestore}); read(h, 1) }, true},
	} {
		h := &history{}
		row.story(h)
		if err := h.check(); (err != nil) != row.wrong {
			t.Errorf("%s: %v", row.name, err)
		}
	}
}

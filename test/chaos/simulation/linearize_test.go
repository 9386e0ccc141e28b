package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// keyOperation is what an operation has done to one key.
type keyOperation struct {
	input
	out       output
	number    uint64
	began     time.Time
	call, end int64 // events of the history
	position  int   // of a write: how many writes of the key were applied before it
}

// register is the model of one key, with check-and-set and a lock.
type register struct {
	content
	writes int
}

// step reports whether op can come next, and returns the register after it.
func (r register) step(op keyOperation) (bool, register) {
	next, permitted := content{op.number, r.holder}, true
	switch op.kind {
	case opRead:
		return op.out.content == r.content, r
	case opRestore:
		next = op.content
	case opCAS:
		permitted = r.writer == op.expected.writer
	case opLock:
		permitted, next.holder = r.holder == "" || r.holder == op.session, op.session
	case opUnlock:
		permitted, next.holder = r.holder == op.session, ""
	}
	if !permitted {
		next = r.content
	}
	return op.position == r.writes && permitted != op.out.conditionFailed, register{next, r.writes + 1}
}

// linearize orders the operations of a key as far as it can. They are linearizable if none is left.
//
// It never has to go back: only one write can be the next, and a read that fits can be taken at once, because it changes nothing. A
// general checker such as Porcupine may try each subset of the reads that overlap, and dozens do while a leader is cut off.
func linearize(ops []keyOperation) (ordered, left []keyOperation) {
	left = slices.SortedFunc(slices.Values(ops), func(a, b keyOperation) int { return cmp.Compare(a.end, b.end) })
	var now register
	fits := func(op keyOperation) bool {
		possible, _ := now.step(op)
		mustWait := left[0].end < op.call
		return possible && !mustWait
	}
	for {
		next := slices.IndexFunc(left, func(op keyOperation) bool { return op.kind == opRead && fits(op) })
		if next < 0 {
			next = slices.IndexFunc(left, fits)
		}
		if next < 0 {
			return ordered, left
		}
		_, now = now.step(left[next])
		ordered = append(ordered, left[next])
		left = slices.Delete(left, next, next+1)
	}
}

// explain lists the operations around the place where linearize has stopped.
func explain(ordered, left []keyOperation) string {
	const around = 8
	var b strings.Builder
	list := func(title string, ops []keyOperation) {
		fmt.Fprintln(&b, title)
		for _, op := range ops {
			fmt.Fprintf(&b, "\t%d at %s, events %d to %d: %v -> %+v\n", op.number, clock(op.began), op.call, op.end, op.input, op.out)
		}
	}
	list("after these operations", ordered[max(0, len(ordered)-around):])
	list("none of these can come next", left[:min(len(left), around)])
	return b.String()
}

// randomOperations returns operations that are right in their order. Their times may contradict that order.
func randomOperations(d dice) (ops []keyOperation) {
	var now register
	for i := range int64(10) {
		op := keyOperation{number: uint64(i + 1), position: now.writes, call: 2*i + d.Int64N(9), out: output{content: now.content}}
		op.end = op.call + 1 + d.Int64N(6)
		op.kind, op.session = pick(d, opRead, opRead, opRead, opPut, opCAS, opLock, opUnlock, opRestore), pick(d, sessions...)
		op.expected.writer = pick(d, 0, now.writer)
		permitted, next := now.step(op)
		op.out.conditionFailed = !permitted
		ops, now = append(ops, op), next
	}
	return ops
}

func porcupineAccepts(ops []keyOperation) bool {
	model := porcupine.Model{
		Init: func() any { return register{} },
		Step: func(state, op, _ any) (bool, any) { return state.(register).step(op.(keyOperation)) },
	}
	var history []porcupine.Operation
	for _, op := range ops {
		history = append(history, porcupine.Operation{Input: op, Call: op.call, Return: op.end})
	}
	return porcupine.CheckOperations(model, history)
}

func TestLinearizeAgreesWithPorcupine(t *testing.T) {
	const histories = 3000
	verdicts := map[bool]int{}
	for seed := range uint64(histories) {
		ops := randomOperations(newDice(seed))
		want := porcupineAccepts(ops)
		if ordered, left := linearize(ops); (len(left) == 0) != want {
			t.Fatalf("seed %d: Porcupine says %t, but\n%s", seed, want, explain(ordered, left))
		}
		verdicts[want]++
	}
	if min(verdicts[true], verdicts[false]) < histories/5 {
		t.Errorf("the histories are too much alike: %v", verdicts)
	}
}

// A search that goes back would take 2^100 steps to find that the last read belongs before the write.
func TestManyReadsOverlap(t *testing.T) {
	const reads, end = 100, 1000
	ops := []keyOperation{{input: input{kind: opPut}, number: 1, end: end}}
	for i := range int64(reads) {
		ops = append(ops, keyOperation{input: input{kind: opRead}, out: output{content: content{writer: 1}}, call: 1 + i, end: end})
	}
	ops = append(ops, keyOperation{input: input{kind: opRead}, call: 1 + reads, end: end})
	if ordered, left := linearize(ops); len(left) > 0 {
		t.Error(explain(ordered, left))
	}
}

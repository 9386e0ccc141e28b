package fsm

import (
	"bufio"
	"bytes"
	"math/rand"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/quick"

	"lictor/rpc/wire"
)

// randomValue fills every field of a T, so a field that the types gain fails the tests of this file.
func randomValue[T any](r *rand.Rand) T {
	v, _ := quick.Value(reflect.TypeFor[T](), r)
	return v.Interface().(T)
}

// randomEntry returns an entry whose numbers and lengths are at the limits of msgpack's formats.
func randomEntry(r *rand.Rand) wire.DirEntry {
	number := func() uint64 { return 1<<[]int{0, 7, 8, 16, 32, 63}[r.Intn(6)] - uint64(r.Intn(2)) }
	text := func() string {
		if r.Intn(100) == 0 {
			return strings.Repeat("x", 1<<16-r.Intn(2))
		}
		return strings.Repeat("\xff", []int{0, 1, 31, 32, 255, 256}[r.Intn(6)])
	}
	e := randomValue[wire.DirEntry](r)
	e.Key, e.Session, e.Value = text(), text(), [][]byte{nil, []byte(text()), e.Value}[r.Intn(3)]
	e.Flags, e.LockIndex, e.CreateIndex, e.ModifyIndex = number(), number(), number(), number()
	return e
}

func randomKeys(r *rand.Rand) []any {
	kvs := randomValue[wire.KVSRequest](r)
	kvs.DirEnt, kvs.WriteRequest = randomEntry(r), wire.WriteRequest{}
	txn := wire.TxnRequest{Datacenter: kvs.Datacenter}
	for range []int{1, 2, 15, 16}[r.Intn(4)] {
		op := randomValue[wire.TxnKVOp](r)
		op.DirEnt = randomEntry(r)
		txn.Ops = append(txn.Ops, &wire.TxnOp{KV: &op})
	}
	return []any{new(randomEntry(r)), &kvs, &txn}
}

// readsAsTheLibrary returns how many of the types of keycodec.go can be read from b. It fails if go-msgpack reads anything else.
func readsAsTheLibrary(t *testing.T, b []byte) (read int) {
	t.Helper()
	same := func(got, want any) (length int) {
		t.Helper()
		read++
		length, err := consulMsgpack.decode(b, want)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%q is read as %+v, and by go-msgpack as %+v: %v", b, got, want, err)
		}
		return length
	}
	for _, pair := range [][2]any{{new(wire.KVSRequest), new(wire.KVSRequest)}, {new(wire.TxnRequest), new(wire.TxnRequest)}} {
		if _, ok := readKeys(b, pair[0]); ok {
			same(pair[0], pair[1])
		} else if !reflect.DeepEqual(pair[0], pair[1]) {
			t.Fatalf("%q is not read, and leaves %+v", b, pair[0])
		}
	}
	in := bufio.NewReaderSize(bytes.NewReader(b), len(b))
	in.Peek(len(b))
	e, encoded := readBufferedKVEntry(in, byte(KVS))
	length := 0
	if encoded != nil {
		length = same(new(e.decoded()), new(wire.DirEntry))
	}
	if len(encoded) != length || in.Buffered() != len(b)-length {
		t.Fatalf("%q: the entry has %d bytes and leaves %d, want %d", b, len(encoded), in.Buffered(), length)
	}
	return read
}

func TestKeysAreEncodedAsByTheLibrary(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewSource(1))
	for range 150 {
		for _, v := range randomKeys(r) {
			want, err := consulMsgpack.encode([]byte{7}, v)
			got := appendKeys([]byte{7}, v)
			if err != nil || !fitsKeyCodec(v) || !bytes.Equal(got, want) {
				t.Fatalf("%T: %.300q, want %.300q: %v", v, got, want, err)
			}
			b := got[1:]
			if readsAsTheLibrary(t, b) != 1 {
				t.Fatalf("%T: %.300q is not read", v, b)
			}
			if readsAsTheLibrary(t, b[:r.Intn(len(b))]) != 0 {
				t.Fatalf("%T: a part of %.300q is read", v, b)
			}
			for range 5 {
				damaged := slices.Clone(b)
				damaged[r.Intn(min(len(b), 400))] = byte(r.Intn(256))
				readsAsTheLibrary(t, damaged)
			}
		}
	}
}

func TestOtherRequestsAreLeftToTheLibrary(t *testing.T) {
	t.Parallel()
	if n := reflect.TypeFor[wire.TxnRequest]().NumField(); n != 3 {
		t.Errorf("appendTxn and keyReader.txnRequest know 3 fields of a transaction, and it has %d", n)
	}
	kv := &wire.TxnOp{KV: &wire.TxnKVOp{}}
	for _, v := range []any{
		&wire.KVSRequest{WriteRequest: wire.WriteRequest{Token: "t"}},
		&wire.TxnRequest{Ops: []*wire.TxnOp{kv}, WriteRequest: wire.WriteRequest{From: "f"}},
		&wire.TxnRequest{},
		&wire.TxnRequest{Ops: []*wire.TxnOp{}},
		&wire.TxnRequest{Ops: []*wire.TxnOp{kv, nil}},
		&wire.TxnRequest{Ops: []*wire.TxnOp{kv, {}}},
		&wire.TxnRequest{Ops: []*wire.TxnOp{{KV: kv.KV, Node: &wire.TxnNodeOp{}}}},
	} {
		b, err := consulMsgpack.encode(nil, v)
		if err != nil || fitsKeyCodec(v) || readsAsTheLibrary(t, b) != 0 {
			t.Errorf("%+v: only keys: %t, %v", v, fitsKeyCodec(v), err)
		}
	}
}

func FuzzReadKeys(f *testing.F) {
	for _, v := range randomKeys(rand.New(rand.NewSource(1))) {
		f.Add(appendKeys(nil, v))
	}
	f.Fuzz(func(t *testing.T, b []byte) { readsAsTheLibrary(t, b) })
}

package fsm

import (
	"bufio"
	"encoding/binary"
	"math"
	"slices"

	"lictor/rpc/wire"
)

// This file is a fast path for encoding and decoding KV entries. They make up most of the log and of snapshots, and the
// reflection of go-msgpack would be the largest cost of writing, saving and loading them. The encoder produces the same
// bytes as consulMsgpack. The decoder accepts only that exact form. All other forms, such as those of Consul servers,
// and all errors are left to consulMsgpack.

// Format bytes of msgpack. The first three have a small length in their low bits.
const (
	fixMap   = 0x80
	fixArray = 0x90
	fixRaw   = 0xa0
	nilValue = 0xc0
	uint8Tag = 0xcc // the next three values are the tags for 16, 32 and 64 bits
	raw16    = 0xda // the next value is the tag for a 32-bit length
	array16  = 0xdc // here too, the next value is the tag for a 32-bit length
)

// The fixed parts of the encoded objects. The fields of an object are in alphabetical order. Each name has its
// format byte in front: \xa5 begins a string of 5 bytes (fixRaw|5), and \x84 begins a map of 4 fields (fixMap|4).
const (
	createIndexField = "\xabCreateIndex"
	flagsField       = "\xa5Flags"
	keyField         = "\xa3Key"
	lockIndexField   = "\xa9LockIndex"
	modifyIndexField = "\xabModifyIndex"
	sessionField     = "\xa7Session" // left out if it is empty
	valueField       = "\xa5Value"
	entryFields      = 6 // the number of fields of an entry that has no session

	kvsStart    = "\x84\xaaDatacenter"
	dirEntField = "\xa6DirEnt"
	opField     = "\xa2Op"
	noToken     = "\xa5Token\xa0"

	txnStart  = "\x83\xaaDatacenter"
	opsField  = "\xa3Ops"
	opStart   = "\x81\xa2KV\x82" + dirEntField
	verbField = "\xa4Verb"
)

// opSize is about the size of an encoded operation without its key and value.
const opSize = 96

// fitsKeyCodec reports whether v is a KV entry, or a request that has only KV operations and no token.
func fitsKeyCodec(v any) bool {
	switch m := v.(type) {
	case *wire.DirEntry:
		return true
	case *wire.KVSRequest:
		return m.WriteRequest == wire.WriteRequest{}
	case *wire.TxnRequest:
		return m.WriteRequest == wire.WriteRequest{} && len(m.Ops) > 0 && !slices.ContainsFunc(m.Ops, isOtherOp)
	}
	return false
}

func isOtherOp(op *wire.TxnOp) bool {
	return op == nil || op.KV == nil || *op != wire.TxnOp{KV: op.KV}
}

// appendKeys appends a value for which fitsKeyCodec is true.
func appendKeys(b []byte, v any) []byte {
	switch m := v.(type) {
	case *wire.KVSRequest:
		return appendKVS(b, m)
	case *wire.TxnRequest:
		return appendTxn(b, m)
	}
	return appendEntry(b, v.(*wire.DirEntry))
}

func sizeOfOp(e *wire.DirEntry) int { return opSize + len(e.Key) + len(e.Value) + len(e.Session) }

func appendKVS(b []byte, m *wire.KVSRequest) []byte {
	b = slices.Grow(b, opSize+sizeOfOp(&m.DirEnt)+writeIDSize)
	b = appendRaw(append(b, kvsStart...), m.Datacenter)
	b = appendEntry(append(b, dirEntField...), &m.DirEnt)
	b = appendRaw(append(b, opField...), string(m.Op))
	return append(b, noToken...)
}

func appendTxn(b []byte, m *wire.TxnRequest) []byte {
	size := opSize + writeIDSize
	for _, op := range m.Ops {
		size += sizeOfOp(&op.KV.DirEnt)
	}
	b = appendRaw(append(slices.Grow(b, size), txnStart...), m.Datacenter)
	b = appendLength(append(b, opsField...), len(m.Ops), fixArray, 16, array16)
	for _, op := range m.Ops {
		b = appendEntry(append(b, opStart...), &op.KV.DirEnt)
		b = appendRaw(append(b, verbField...), string(op.KV.Verb))
	}
	return append(b, noToken...)
}

func appendEntry(b []byte, e *wire.DirEntry) []byte {
	fields := byte(entryFields)
	if e.Session != "" {
		fields++
	}
	b = append(b, fixMap|fields)
	b = appendUint(append(b, createIndexField...), e.CreateIndex)
	b = appendUint(append(b, flagsField...), e.Flags)
	b = appendRaw(append(b, keyField...), e.Key)
	b = appendUint(append(b, lockIndexField...), e.LockIndex)
	b = appendUint(append(b, modifyIndexField...), e.ModifyIndex)
	if e.Session != "" {
		b = appendRaw(append(b, sessionField...), e.Session)
	}
	b = append(b, valueField...)
	if e.Value == nil {
		return append(b, nilValue)
	}
	return appendRaw(b, e.Value)
}

func appendUint(b []byte, n uint64) []byte {
	switch {
	case n < fixMap: // a number below 128 is its own format byte
		return append(b, byte(n))
	case n <= math.MaxUint8:
		return append(b, uint8Tag, byte(n))
	case n <= math.MaxUint16:
		return binary.BigEndian.AppendUint16(append(b, uint8Tag+1), uint16(n))
	case n <= math.MaxUint32:
		return binary.BigEndian.AppendUint32(append(b, uint8Tag+2), uint32(n))
	}
	return binary.BigEndian.AppendUint64(append(b, uint8Tag+3), n)
}

func appendRaw[Text string | []byte](b []byte, text Text) []byte {
	return append(appendLength(b, len(text), fixRaw, 32, raw16), text...)
}

// appendLength appends the header of a string or an array. A length below fixLimit is stored in the low bits of fixTag. A
// larger length follows tag16 as 16 bits, or tag16+1 as 32 bits.
func appendLength(b []byte, n int, fixTag, fixLimit, tag16 byte) []byte {
	switch {
	case n < int(fixLimit):
		return append(b, fixTag|byte(n))
	case n <= math.MaxUint16:
		return binary.BigEndian.AppendUint16(append(b, tag16), uint16(n))
	}
	return binary.BigEndian.AppendUint32(append(b, tag16+1), uint32(n))
}

// readKeys decodes what appendKeys has written into v, which points to an empty value. v does not refer to the memory of b. If
// b has another form, readKeys returns false and leaves v as it is. rest is what follows the value.
func readKeys(b []byte, v any) (rest []byte, ok bool) {
	r := keyReader{rest: b}
	switch target := v.(type) {
	case *wire.KVSRequest:
		m := r.kvsRequest()
		if !r.failed {
			*target = m
		}
	case *wire.TxnRequest:
		m := r.txnRequest()
		if !r.failed {
			*target = m
		}
	default:
		return nil, false
	}
	return r.rest, !r.failed
}

// readBufferedKVEntry reads the value of a snapshot record, if the value is a KV entry that lies completely in the buffer of reader.
// The results are valid until the next read. In all other cases, readBufferedKVEntry consumes nothing and encoded is nil.
func readBufferedKVEntry(reader *bufio.Reader, kind byte) (e rawEntry, encoded []byte) {
	if MessageType(kind) != KVS && MessageType(kind) != Tombstone {
		return rawEntry{}, nil
	}
	buffered, _ := reader.Peek(reader.Buffered())
	r := keyReader{rest: buffered}
	e = r.entry()
	if r.failed {
		return rawEntry{}, nil
	}
	encoded = buffered[:len(buffered)-len(r.rest)]
	reader.Discard(len(encoded)) // the bytes are buffered
	return e, encoded
}

// rawEntry is an entry that refers to the memory from which it was read.
type rawEntry struct {
	wire.RaftIndex
	flags, lockIndex    uint64
	key, session, value []byte
}

// decoded returns an entry with memory of its own.
func (e rawEntry) decoded() wire.DirEntry {
	return wire.DirEntry{
		Key: string(e.key), Value: slices.Clip(slices.Clone(e.value)), Session: string(e.session),
		Flags: e.flags, LockIndex: e.lockIndex, RaftIndex: e.RaftIndex,
	}
}

// keyReader reads what appendKeys has written. Once failed is set, the results of its methods are invalid.
type keyReader struct {
	rest   []byte
	failed bool
}

func (r *keyReader) kvsRequest() (m wire.KVSRequest) {
	m.Datacenter = string(r.expect(kvsStart).raw())
	m.DirEnt = r.expect(dirEntField).entry().decoded()
	m.Op = wire.KVOp(r.expect(opField).raw())
	r.expect(noToken)
	return m
}

func (r *keyReader) txnRequest() (m wire.TxnRequest) {
	m.Datacenter = string(r.expect(txnStart).raw())
	for n := r.expect(opsField).length(fixArray, 16, array16); n > 0 && !r.failed; n-- {
		op := &wire.TxnKVOp{DirEnt: r.expect(opStart).entry().decoded()}
		op.Verb = wire.KVOp(r.expect(verbField).raw())
		m.Ops = append(m.Ops, &wire.TxnOp{KV: op})
	}
	r.expect(noToken)
	if m.Ops == nil { // appendKeys writes no transaction without operations
		r.fail()
	}
	return m
}

func (r *keyReader) entry() (e rawEntry) {
	fields := r.number(1)
	hasSession := fields == fixMap|(entryFields+1)
	if fields != fixMap|entryFields && !hasSession {
		r.fail()
	}
	e.CreateIndex = r.expect(createIndexField).uint()
	e.flags = r.expect(flagsField).uint()
	e.key = r.expect(keyField).raw()
	e.lockIndex = r.expect(lockIndexField).uint()
	e.ModifyIndex = r.expect(modifyIndexField).uint()
	if hasSession {
		e.session = r.expect(sessionField).raw()
	}
	r.expect(valueField)
	if len(r.rest) > 0 && r.rest[0] == nilValue {
		r.take(1)
	} else {
		e.value = r.raw()
	}
	return e
}

func (r *keyReader) fail() { r.rest, r.failed = nil, true }

func (r *keyReader) take(n uint64) []byte {
	if n > uint64(len(r.rest)) {
		r.fail()
		return nil
	}
	taken := r.rest[:n]
	r.rest = r.rest[n:]
	return taken
}

// expect consumes the bytes of literal, or fails. It returns r.
func (r *keyReader) expect(literal string) *keyReader {
	if string(r.take(uint64(len(literal)))) != literal {
		r.fail()
	}
	return r
}

// number reads a big-endian number of size bytes.
func (r *keyReader) number(size uint64) (n uint64) {
	for _, c := range r.take(size) {
		n = n<<8 | uint64(c)
	}
	return n
}

func (r *keyReader) uint() uint64 {
	switch tag := r.number(1); {
	case tag < fixMap:
		return tag
	case tag >= uint8Tag && tag <= uint8Tag+3:
		return r.number(1 << (tag - uint8Tag))
	}
	r.fail()
	return 0
}

func (r *keyReader) raw() []byte { return r.take(r.length(fixRaw, 32, raw16)) }

// length reads what appendLength has written.
func (r *keyReader) length(fixTag, fixLimit, tag16 uint64) uint64 {
	switch tag := r.number(1); {
	case tag >= fixTag && tag < fixTag+fixLimit:
		return tag - fixTag
	case tag == tag16:
		return r.number(2)
	case tag == tag16+1:
		return r.number(4)
	}
	r.fail()
	return 0
}

package data

import (
	"bytes"
	"encoding/base64"
	"slices"
	"strconv"
	"unicode/utf8"

	"lictor/rpc/wire"
)

// scanKeyOps is the fast path for the usual body of a transaction: only KV operations, field names as Consul documents them, and
// no escape sequences. It returns nil for any other body, valid or not. Such a body is left to decodeOps, which knows all
// spellings and explains mistakes, but would be the largest cost of a transaction.
func scanKeyOps(body []byte) (ops []*wire.TxnOp) {
	s := opScanner{rest: body}
	s.expect("[")
	for more := true; more; more = s.accept(",") {
		ops = append(ops, &wire.TxnOp{KV: s.op()})
		if len(ops) > maxTxnOps {
			return nil
		}
	}
	s.expect("]")
	s.skipSpace()
	if s.failed || len(s.rest) > 0 {
		return nil
	}
	return ops
}

// opScanner reads JSON for scanKeyOps. After a failure, its results mean nothing.
type opScanner struct {
	rest   []byte
	failed bool
}

// op reads an operation. If a field comes twice, the last value wins, as in encoding/json.
func (s *opScanner) op() (kv *wire.TxnKVOp) {
	s.expect("{")
	for more := true; more; more = s.accept(",") {
		switch string(s.name()) {
		case "KV":
			kv = s.keyOp()
		case "Node", "Service", "Check", "Session": // Consul's Go client sends the unused fields too, as null
			s.expect("null")
		default:
			s.fail()
		}
	}
	s.expect("}")
	if kv == nil {
		s.fail()
	}
	return kv
}

func (s *opScanner) keyOp() *wire.TxnKVOp {
	kv := &wire.TxnKVOp{}
	s.expect("{")
	for more := true; more; more = s.accept(",") {
		switch string(s.name()) {
		case "Verb":
			kv.Verb = wire.KVOp(s.text())
		case "Key":
			kv.DirEnt.Key = string(s.text())
		case "Session":
			kv.DirEnt.Session = string(s.text())
		case "Value":
			kv.DirEnt.Value = s.value()
		case "Flags":
			kv.DirEnt.Flags = s.number()
		case "Index":
			kv.DirEnt.ModifyIndex = s.number()
		default:
			s.fail()
		}
	}
	s.expect("}")
	return kv
}

func (s *opScanner) fail() { s.rest, s.failed = nil, true }

func (s *opScanner) skipSpace() {
	for len(s.rest) > 0 && isJSONSpace(s.rest[0]) {
		s.rest = s.rest[1:]
	}
}

func isJSONSpace(c byte) bool { return c == ' ' || c == '\n' || c == '\t' || c == '\r' }

// accept reads a token if it is the next one.
func (s *opScanner) accept(token string) bool {
	s.skipSpace()
	if len(s.rest) < len(token) || string(s.rest[:len(token)]) != token {
		return false
	}
	s.rest = s.rest[len(token):]
	return true
}

func (s *opScanner) expect(token string) {
	if !s.accept(token) {
		s.fail()
	}
}

// name reads the name of a field, and its colon.
func (s *opScanner) name() []byte {
	name := s.text()
	s.expect(":")
	return name
}

// text reads a string without escape sequences. The result refers to the memory of the body.
func (s *opScanner) text() []byte {
	s.expect(`"`)
	text, rest, closed := bytes.Cut(s.rest, []byte{'"'})
	needsDecoding := slices.ContainsFunc(text, func(c byte) bool { return c < ' ' || c == '\\' })
	if !closed || needsDecoding || !utf8.Valid(text) {
		s.fail()
		return nil
	}
	s.rest = rest
	return text
}

// value reads a string in base64, or null.
func (s *opScanner) value() []byte {
	if s.accept("null") {
		return nil
	}
	value, err := base64.StdEncoding.AppendDecode([]byte{}, s.text())
	if err != nil {
		s.fail()
	}
	return value
}

// number reads the digits of a whole number.
func (s *opScanner) number() uint64 {
	s.skipSpace()
	rest := bytes.TrimLeft(s.rest, "0123456789")
	digits := s.rest[:len(s.rest)-len(rest)]
	n, err := strconv.ParseUint(string(digits), 10, 64)
	hasLeadingZero := len(digits) > 1 && digits[0] == '0'
	if err != nil || hasLeadingZero {
		s.fail()
		return 0
	}
	s.rest = rest
	return n
}

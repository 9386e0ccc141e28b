package apijson

import (
	"io"
	"slices"

	"lictor/rpc/wire"
)

// This file encodes lists that may be too large for the memory.

// LargeList is the size in bytes from which the rest of a list is counted before it is encoded.
const LargeList = 16 << 20

// AppendUpTo is like AppendList, but returns wire.ResponseTooLarge if b would grow beyond limit bytes. It finds that out with little more
// memory than LargeList.
func AppendUpTo[T any](b []byte, list []T, appendItem func([]byte, T) []byte, limit int) ([]byte, error) {
	b = append(b, '[')
	counted := false
	for i, v := range list {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendItem(b, v)
		if !counted && len(b) >= min(LargeList, limit) {
			counted = true
			rest := ListSize(list[i+1:], appendItem, limit-len(b))
			if len(b)+rest > limit {
				return nil, wire.ResponseTooLarge(limit)
			}
			b = slices.Grow(b, rest)
		}
	}
	return append(b, ']'), nil
}

// ListSize returns the size of what AppendList appends. It stops counting once the result exceeds limit.
func ListSize[T any](list []T, appendItem func([]byte, T) []byte, limit int) int {
	size := len("[")
	var item []byte
	for _, v := range list {
		if size > limit {
			break
		}
		item = appendItem(item[:0], v)
		size += len(item) + len(",")
	}
	return max(size, len("[]"))
}

// EstimateListSize returns about what ListSize would return. It encodes only a few items.
func EstimateListSize[T any](list []T, appendItem func([]byte, T) []byte) int {
	const samples = 8
	step, size := max(len(list)/samples, samples), 0
	var item []byte
	for group := range slices.Chunk(list, step) {
		item = appendItem(item[:0], group[0])
		size += len(group) * (len(item) + len(","))
	}
	return size
}

// WriteList writes what AppendList appends, in parts.
func WriteList[T any](w io.Writer, list []T, appendItem func([]byte, T) []byte) error {
	const partSize = 64 << 10
	b := []byte{'['}
	for i, v := range list {
		if i > 0 {
			b = append(b, ',')
		}
		if b = appendItem(b, v); len(b) >= partSize {
			if _, err := w.Write(b); err != nil {
				return err
			}
			b = b[:0]
		}
	}
	_, err := w.Write(append(b, ']'))
	return err
}

// AppendTxnResult appends the result of an operation of a transaction.
func AppendTxnResult(b []byte, t *wire.TxnResult) []byte {
	switch {
	case t.KV != nil:
		b = AppendDirEntry(append(b, `{"KV":`...), t.KV)
	case t.Node != nil:
		b = AppendNode(append(b, `{"Node":`...), t.Node)
	case t.Service != nil:
		b = AppendNodeService(append(b, `{"Service":`...), t.Service)
	case t.Check != nil:
		b = AppendTxnCheck(append(b, `{"Check":`...), t.Check)
	default:
		b = append(b, '{')
	}
	return append(b, '}')
}

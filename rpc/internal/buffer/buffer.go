// Package buffer grows and shrinks the buffers for messages and frames. Buffers of a medium size come from a pool, so that thousands of
// idle conversations hold little memory.
package buffer

import (
	"slices"
	"sync"
)

const (
	// MaxIdle is the size of the largest buffer that a conversation keeps while it waits.
	MaxIdle = 4 << 10
	// SharedSize is the size of the buffers in sharedBuffers. Larger buffers are not kept.
	SharedSize = 64 << 10
)

// sharedBuffers is a pool of buffers of SharedSize bytes.
var sharedBuffers = sync.Pool{New: func() any { return new([SharedSize]byte) }}

// Grow returns b with room for n more bytes.
func Grow(b []byte, n int) []byte {
	need := len(b) + n
	if need <= cap(b) {
		return b
	}
	if need > MaxIdle && need <= SharedSize {
		return append(sharedBuffers.Get().(*[SharedSize]byte)[:0], b...)
	}
	larger := slices.Grow(b, n)
	Shrink(b) // only to give the old buffer back, if it is from sharedBuffers
	return larger
}

// Shrink returns b with length zero if b is small. For a larger buffer it returns nil, after it has put the buffer back
// into sharedBuffers if its capacity is SharedSize.
func Shrink(b []byte) []byte {
	if cap(b) <= MaxIdle {
		return b[:0]
	}
	if cap(b) == SharedSize {
		sharedBuffers.Put((*[SharedSize]byte)(b[:SharedSize]))
	}
	return nil
}

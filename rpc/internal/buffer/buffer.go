// Package buffer grows and shrinks the buffers for messages and frames. Buffers beyond MaxIdle come from pools. So thousands of idle
// conversations hold little memory, and a large message leaves no garbage.
package buffer

import (
	"math/bits"
	"slices"
	"sync"
)

const (
	// MaxIdle is the size of the largest buffer that a conversation keeps while it waits.
	MaxIdle = 4 << 10
	// SharedSize is the size of the smallest buffers in the pools.
	SharedSize = 64 << 10
	// maxPooled is the size of the largest ones. The garbage collector counts a pool as live memory, so larger buffers are not kept.
	maxPooled = SharedSize << (len(pools) - 1)
)

// pools[i] has buffers of SharedSize<<i bytes, as *[]byte.
var pools [7]sync.Pool

func poolFor(size int) *sync.Pool { return &pools[bits.Len(uint(size-1)/SharedSize)] }

func isPooled(size int) bool { return size > MaxIdle && size <= maxPooled }

// SizeFor returns about how much memory Grow takes for a buffer of n bytes.
func SizeFor(n int) int {
	if !isPooled(n) {
		return n
	}
	return max(SharedSize, 1<<bits.Len(uint(n-1)))
}

// Grow returns b with room for n more bytes. The caller must not use b again.
func Grow(b []byte, n int) []byte {
	need := len(b) + n
	if need <= cap(b) {
		return b
	}
	defer Shrink(b) // only to give the old buffer back
	if !isPooled(need) {
		return slices.Grow(b, n)
	}
	if kept, ok := poolFor(need).Get().(*[]byte); ok {
		return append(*kept, b...)
	}
	return append(make([]byte, 0, SizeFor(need)), b...)
}

// Shrink returns b with length zero if b is small. For a larger buffer it returns nil, and the caller must not use b again.
func Shrink(b []byte) []byte {
	size := cap(b)
	if size <= MaxIdle {
		return b[:0]
	}
	if isPooled(size) && size == SizeFor(size) {
		poolFor(size).Put(new(b[:0]))
	}
	return nil
}

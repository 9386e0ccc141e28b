package reads

import (
	"io"
	"sync"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// Answer is an encoded answer. Many requests may share it, so its exported fields are immutable.
type Answer struct {
	Meta wire.QueryMeta
	Body []byte
	Err  error // to answer with in place of a body
	// FoundNothing means that Body is an empty list, or an object around one.
	FoundNothing bool

	// Write replaces Body for a very large list, which is encoded while it is sent. It writes WriteSize bytes. The cache takes no such answer.
	Write     func(io.Writer) error
	WriteSize int

	compress sync.Once // sets gzip
	gzip     []byte

	mu      sync.Mutex      // guards the fields below
	readers int             // requests that are sending Body
	held    rpc.Reservation // the memory of Body, while there are readers
}

// Size returns the size of the body in bytes.
func (a *Answer) Size() int { return len(a.Body) + a.WriteSize }

// Compressed returns the compressed Body. Only the first call runs compress.
func (a *Answer) Compressed(compress func([]byte) []byte) []byte {
	a.compress.Do(func() { a.gzip = compress(a.Body) })
	return a.gzip
}

// Hold counts a request that sends Body. For the first such request, it calls reserve, which must reserve the memory of Body. If
// Hold succeeds, the caller must call Release.
func (a *Answer) Hold(reserve func(*rpc.Reservation) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.readers == 0 {
		if err := reserve(&a.held); err != nil {
			return err
		}
	}
	a.readers++
	return nil
}

// Release ends a Hold. The last call releases the memory.
func (a *Answer) Release() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.readers--
	if a.readers == 0 {
		a.held.Release()
	}
}

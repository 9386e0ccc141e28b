package harness

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

// SharedClock is the wall clock of some agents, which a test moves while they run. Their timers do not move, as on a machine that was
// suspended.
type SharedClock struct {
	program, file string
	offSeconds    *atomic.Int64 // in the file, which the agents have mapped too
}

// Shared returns a new clock that shows the right time. It can be used until t is done.
func (c *Clocks) Shared(t testing.TB) *SharedClock {
	t.Helper()
	const size = 8
	file, err := os.Create(filepath.Join(t.TempDir(), "clock"))
	Must(t, err)
	defer file.Close()
	Must(t, file.Truncate(size))
	mapped, err := syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	Must(t, err)
	t.Cleanup(func() { syscall.Munmap(mapped) })
	return &SharedClock{program: c.program, file: file.Name(), offSeconds: (*atomic.Int64)(unsafe.Pointer(&mapped[0]))}
}

// Give lets an agent use the clock from its next start on.
func (c *SharedClock) Give(a *Agent) { a.Wrap(c.program, "@"+c.file) }

// Set makes the clock differ from the right time by off. A positive one is ahead.
func (c *SharedClock) Set(off time.Duration) { c.offSeconds.Store(int64(off / time.Second)) }

// Now returns the time that the agents see.
func (c *SharedClock) Now() time.Time {
	return time.Now().Round(0).Add(time.Duration(c.offSeconds.Load()) * time.Second)
}

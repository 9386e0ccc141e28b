package memory

import (
	"fmt"
	"io"
	"math"
	"runtime"
	"runtime/metrics"
)

// Meter keeps a job whose need of memory is unknown, such as loading a snapshot, within the memory that is free. It
// measures the whole process, so it also counts what other goroutines take meanwhile. The job calls Check between its
// steps, or gets its input from Reader. Only one goroutine may use a Meter.
type Meter struct {
	limit uint64 // what the process may keep
	slack uint64 // how far gaps between objects may exceed limit, and how much garbage may come on top
	free  uint64 // for the error message

	atStart     uint64 // all that the process had allocated when the job began
	allocated   uint64 // all that the process had allocated at the last check
	largestStep uint64 // the most that it has allocated between two checks
	collectAt   uint64 // the value of allocated before which a further collection is not worth its time
	err         error
}

// A job may keep four fifths of the free memory. Gaps and garbage may each take another twentieth. The rest is for the other work of
// the process.
const (
	keptFifths   = 4
	slackDivisor = 20
)

// NewMeter returns a Meter for the memory that is free now. If the operating system does not report that, the Meter has no limit.
func NewMeter() *Meter {
	size, err := Read()
	if err != nil {
		return &Meter{limit: math.MaxInt64}
	}
	// The operating system may update its figures late. The runtime knows what it has taken.
	return MeterFor(min(size.Free, size.Total-min(size.Total, readUsage().resident)))
}

// MeterFor is like NewMeter, for a process that may take this many more bytes from the operating system.
func MeterFor(free uint64) *Meter {
	now := readUsage()
	return &Meter{limit: now.resident + free/5*keptFifths, slack: free / slackDivisor, free: free, atStart: now.allocated, allocated: now.allocated}
}

// Check collects garbage if the process is near its limit. It returns an error if the job does not fit even then.
// A job that cannot stop may ignore the error: further calls still keep its garbage small.
func (m *Meter) Check() error {
	now := readUsage()
	m.largestStep = max(m.largestStep, now.allocated-m.allocated)
	m.allocated = now.allocated
	if now.inUse+m.nextStep() > m.limit && now.allocated >= m.collectAt {
		m.collect()
	}
	return m.err
}

// nextStep returns what the job may allocate before the next check. A slice or a map that grows doubles its size.
func (m *Meter) nextStep() uint64 { return 2 * m.largestStep }

// collect collects garbage, and sets m.err if too much remains.
func (m *Meter) collect() usage {
	runtime.GC()
	now := readUsage()
	m.allocated = now.allocated
	m.collectAt = now.allocated + m.slack
	if !m.fits(now) {
		m.err = fmt.Errorf("it needs more than %d%% of the %d MiB of memory that are free", 100*keptFifths/5, m.free>>20)
		m.collectAt += now.kept / 8 // a job that goes on must not spend all its time on collections
	}
	return now
}

// fits reports whether there is room for the next step after a collection. Recent objects are from other goroutines, and mostly
// garbage. The next collection counts those that remain.
func (m *Meter) fits(now usage) bool {
	limit := m.limit + now.recent
	// New objects fill the gaps, but only those of the same size.
	return now.kept+m.nextStep() <= limit && now.inUse+m.nextStep() <= limit+m.slack
}

// Err returns the error that Check has returned, if any.
func (m *Meter) Err() error { return m.err }

// Allocated returns how many bytes the process has allocated since the job began. The job cannot have kept more.
func (m *Meter) Allocated() uint64 { return readUsage().allocated - m.atStart }

// Live collects garbage, and returns the size of all objects that remain. Err then says whether they fit.
func (m *Meter) Live() uint64 { return m.collect().live }

// Room collects garbage, and returns how many more bytes the job may keep.
func (m *Meter) Room() uint64 { return m.limit - min(m.limit, m.collect().kept) }

// Pace is like Check for a job that cannot stop. It always returns nil.
func (m *Meter) Pace() error {
	_ = m.Check()
	return nil
}

// Reader returns a reader that calls check before each read of r, and fails if check does. check is Meter.Check or Meter.Pace.
func Reader(r io.Reader, check func() error) io.Reader { return checkedReader{r, check} }

type checkedReader struct {
	r     io.Reader
	check func() error
}

func (c checkedReader) Read(b []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.r.Read(b)
}

// usage is the memory of Go's runtime, in bytes.
type usage struct {
	resident  uint64 // taken from the operating system
	inUse     uint64 // the part of resident that is not ready for reuse; it includes garbage
	kept      uint64 // inUse without the gaps between objects
	live      uint64 // the objects that the last collection has found
	stacks    uint64 // of all goroutines
	recent    uint64 // the objects that were allocated after that collection
	allocated uint64 // the sum of all allocations so far
}

func readUsage() usage {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}, {Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}, {Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) uint64 { return samples[i].Value.Uint64() }
	total, released, reusable, live, allocated, gaps := value(0), value(1), value(2), value(3), value(4), value(5)
	resident := total - released
	inUse, recent := resident-reusable, value(6)-min(value(6), live)
	return usage{resident: resident, inUse: inUse, kept: inUse - gaps, live: live, stacks: value(7), recent: recent, allocated: allocated}
}

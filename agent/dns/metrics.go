package dns

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/miekg/dns"
)

// Queries are counted here and reported at intervals of flushEvery, because reporting each query
// to the metrics library would be too slow.
const (
	flushEvery = time.Second
	otherType  = "other" // one label for all unnamed record types, so that clients cannot create labels
)

// staleAfter is the age from which an answer counts as stale in the metrics.
const staleAfter = 5 * time.Second

type counters struct {
	types [maxTypes]atomic.Uint64
	other atomic.Uint64
	stale atomic.Uint64

	domain, ptr timer
}

// maxTypes is the number of record types with counters of their own. It includes all
// types in use.
const maxTypes = 260

// timer measures how long queries take.
type timer struct {
	key  []string      // name of the metric
	n    atomic.Uint64 // queries since the last flush
	skip atomic.Uint64 // queries beyond maxMeasured, of which every measureEach-th is measured
}

// In each second, the first maxMeasured queries are all measured. After that, only one query in measureEach is.
const (
	maxMeasured = 200
	measureEach = 16
)

// observe measures a query that began at start.
func (t *timer) observe(start time.Time) {
	if t.n.Add(1) <= maxMeasured || t.skip.Add(1)%measureEach == 0 {
		metrics.MeasureSince(t.key, start)
	}
}

var (
	keyDomain = []string{"dns", "domain_query"}
	keyPTR    = []string{"dns", "ptr_query"}
	keyType   = []string{"dns", "query"}
	keyStale  = []string{"dns", "stale_queries"}
)

func (c *counters) countQuery(t uint16) {
	if int(t) < len(c.types) {
		c.types[t].Add(1)
		return
	}
	c.other.Add(1)
}

// countIfStale counts an answer as stale if its data is old.
func (c *counters) countIfStale(age time.Duration) {
	if age > staleAfter {
		c.stale.Add(1)
	}
}

// flush reports the counts and sets them to zero.
func (c *counters) flush() {
	other := c.other.Swap(0)
	for t := range c.types {
		n := c.types[t].Swap(0)
		name, known := dns.TypeToString[uint16(t)]
		switch {
		case n == 0:
		case known:
			metrics.IncrCounterWithLabels(keyType, float32(n), []metrics.Label{{Name: "type", Value: name}})
		default:
			other += n
		}
	}
	if other > 0 {
		metrics.IncrCounterWithLabels(keyType, float32(other), []metrics.Label{{Name: "type", Value: otherType}})
	}
	if n := c.stale.Swap(0); n > 0 {
		metrics.IncrCounter(keyStale, float32(n))
	}
	c.domain.n.Store(0)
	c.ptr.n.Store(0)
}

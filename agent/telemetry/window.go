package telemetry

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// As in Consul, the quantiles of a summary describe the last 8 to 10 seconds.
const (
	windowTime  = 10 * time.Second
	windowParts = 5
)

// quantiles are those that each summary has, in ascending order.
var quantiles = [...]float64{0.5, 0.9, 0.99}

// window has the recent values of a summary. It counts how often each rounded value has occurred, so its size depends on the
// range of the values, and not on their number.
type window [windowParts]struct {
	number int64 // see partNumber
	counts map[float32]uint32
}

// partNumber returns the number of the part of a window that has the time t.
func partNumber(t time.Time) int64 { return t.UnixNano() / int64(windowTime/windowParts) }

// roundSample keeps the first 7 of the 24 significant bits of v. That changes v by less than 1 %, and whole numbers up to 128 not at all.
func roundSample(v float32) float32 {
	const dropped = 1 << 17
	return math.Float32frombits((math.Float32bits(v) + dropped/2) &^ (dropped - 1))
}

func (w *window) add(now time.Time, v float32) {
	number := partNumber(now)
	part := &w[uint64(number)%windowParts]
	if part.counts == nil || part.number != number {
		part.number, part.counts = number, make(map[float32]uint32, len(part.counts))
	}
	part.counts[roundSample(v)]++
}

// quantiles returns the value of each quantile, or NaN if there are no recent values. w may be nil.
func (w *window) quantiles(now time.Time) (values [len(quantiles)]float64) {
	for i := range values {
		values[i] = math.NaN()
	}
	if w == nil {
		return values
	}
	type bucket struct {
		value float32
		count uint32
	}
	var buckets []bucket
	total := 0.0
	for _, part := range w {
		if age := partNumber(now) - part.number; age < 0 || age >= windowParts {
			continue
		}
		for value, count := range part.counts {
			buckets = append(buckets, bucket{value, count})
			total += float64(count)
		}
	}
	slices.SortFunc(buckets, func(a, b bucket) int { return cmp.Compare(a.value, b.value) })
	next, seen := 0, 0.0
	for _, b := range buckets {
		seen += float64(b.count)
		for ; next < len(quantiles) && seen >= quantiles[next]*total; next++ {
			values[next] = float64(b.value)
		}
	}
	return values
}

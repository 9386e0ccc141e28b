//go:build unix

package expect

import (
	"syscall"
	"testing"
)

// MeasureCPU runs work as the loop of a benchmark, and reports the processor time of the whole process as cpu-ns/op.
func MeasureCPU(b *testing.B, work func()) {
	start := cpuTime(b)
	for b.Loop() {
		work()
	}
	b.ReportMetric(float64(cpuTime(b)-start)/float64(b.N), "cpu-ns/op")
}

func cpuTime(b *testing.B) int64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return u.Utime.Nano() + u.Stime.Nano()
}

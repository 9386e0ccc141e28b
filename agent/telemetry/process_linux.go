package telemetry

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// This file reads the metrics process_*. The collector of the Prometheus library gives the same values, but parses whole tables in
// /proc for them, which would be nearly half of the cost of a scrape.

// processCollectors returns no collector, because readProcess does its work.
func processCollectors() []prometheus.Collector { return nil }

// startTime is in Unix seconds.
var startTime = sync.OnceValues(func() (float64, error) {
	self, err := procfs.Self()
	if err != nil {
		return 0, err
	}
	stat, err := self.Stat()
	if err != nil {
		return 0, err
	}
	return stat.StartTime()
})

// readProcess calls set for each metric of the process that the system tells.
func readProcess(set func(k kind, name, help string, v float64)) {
	var usage unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &usage) == nil {
		set(counter, "process_cpu_seconds_total", "Total user and system CPU time spent in seconds.",
			float64(usage.Utime.Nano()+usage.Stime.Nano())/1e9)
	}
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		set(gauge, "process_max_fds", "Maximum number of open file descriptors.", float64(limit.Cur))
	}
	if unix.Getrlimit(unix.RLIMIT_AS, &limit) == nil {
		set(gauge, "process_virtual_memory_max_bytes", "Maximum amount of virtual memory available in bytes.", float64(limit.Cur))
	}
	if started, err := startTime(); err == nil {
		set(gauge, "process_start_time_seconds", "Start time of the process since unix epoch in seconds.", started)
	}
	if self, err := procfs.Self(); err == nil {
		if open, err := self.FileDescriptorsLen(); err == nil {
			set(gauge, "process_open_fds", "Number of open file descriptors.", float64(open))
		}
	}
	if pages := procFields("/proc/self/statm", ""); len(pages) >= 2 {
		pageSize := float64(os.Getpagesize())
		set(gauge, "process_virtual_memory_bytes", "Virtual memory size in bytes.", number(pages[0])*pageSize)
		set(gauge, "process_resident_memory_bytes", "Resident memory size in bytes.", number(pages[1])*pageSize)
	}
	ip := procFields("/proc/self/net/netstat", "IpExt:") // a line of names, and a line of values
	names, values := ip[:len(ip)/2], ip[len(ip)/2:]
	if in, out := slices.Index(names, "InOctets"), slices.Index(names, "OutOctets"); in >= 0 && out >= 0 {
		set(counter, "process_network_receive_bytes_total", "Number of bytes received by the process over the network.", number(values[in]))
		set(counter, "process_network_transmit_bytes_total", "Number of bytes sent by the process over the network.", number(values[out]))
	}
}

// procFields returns the words of the lines of a file that begin with prefix, or nil if the file cannot be read.
func procFields(path, prefix string) (fields []string) {
	text, _ := os.ReadFile(path)
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, prefix) {
			fields = append(fields, strings.Fields(line)...)
		}
	}
	return fields
}

func number(digits string) float64 {
	v, _ := strconv.ParseFloat(digits, 64) // the kernel has written it
	return v
}

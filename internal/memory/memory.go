// Package memory says how much memory this process may use, how much of it is for requests, connections, streams and caches, and
// whether it is running short.
package memory

import (
	"io/fs"
	"os"
	"path"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"

	"github.com/shirou/gopsutil/v4/mem"
)

// Size is the memory of this process, in bytes.
type Size struct {
	Total uint64
	Free  uint64 // the part of Total that is still available
}

// Read returns the memory of this machine or, if that is less, what the control groups of this process permit it: those of
// a container or of a service. It returns an error if the operating system does not report the size.
func Read() (Size, error) {
	machine, err := mem.VirtualMemory()
	if err != nil {
		return Size{}, err
	}
	return withinGroups(os.DirFS("/"), Size{Total: machine.Total, Free: machine.Available}), nil
}

// LimitHeap tells the garbage collector how much memory this process has, unless GOMEMLIMIT is set. The collector then works harder
// near that limit, so that the kernel does not kill the process for its garbage. A tenth is left for the program's code, the kernel's
// buffers and health checks. Go obeys a limit of CPU by itself.
func LimitHeap() {
	if size, err := Read(); err == nil && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(int64(size.Total - size.Total/10))
	}
}

// The budget for requests and responses is a quarter of the memory, from minForRequests to maxForRequests. The garbage collector lets
// the heap grow to twice the memory in use, or up to the limit of LimitHeap.
const (
	minForRequests = 64 << 20
	maxForRequests = 1 << 30
)

// ForRequests returns how many bytes the requests and responses of all callers may take together.
func ForRequests() int64 { return requestBudget(total()) }

func requestBudget(total uint64) int64 {
	return int64(min(max(total/4, minForRequests), maxForRequests))
}

// minForGossip is enough for the member list of 5000 agents.
const minForGossip = 32 << 20

// ForGossip returns how many bytes a gossip pool may buffer: a sixteenth of the memory. Peers send these bytes before they are
// authenticated, so they must not compete with requests.
func ForGossip() int { return int(max(ForRequests()/4, minForGossip)) }

// A TLS connection with one blocking query takes about connBytes, and each further call on it about streamBytes. While memory is short,
// connections may take a quarter of it, and calls a third.
const (
	connBytes   = 64 << 10
	streamBytes = 32 << 10
	// assumedTotal is the memory of a machine whose operating system does not report the size.
	assumedTotal = 8 << 30
)

// Conns returns how many connections an agent admits while memory is short, on all its ports together.
func Conns() int { return connsIn(total()) }

// Streams is like Conns, for the calls that share a connection: HTTP/2 requests, and streams of yamux and gRPC.
func Streams() int { return streamsIn(total()) }

func connsIn(totalBytes uint64) int   { return int(totalBytes / 4 / connBytes) }
func streamsIn(totalBytes uint64) int { return int(totalBytes / 3 / streamBytes) }

// total returns the memory from which budgets are derived. GOMEMLIMIT lowers it.
func total() uint64 {
	size, err := Read()
	if err != nil {
		size.Total = assumedTotal
	}
	if os.Getenv("GOMEMLIMIT") != "" {
		return min(size.Total, uint64(debug.SetMemoryLimit(-1))) // -1 only reads the limit
	}
	return size.Total
}

// withinGroups returns the smaller of the machine's memory and what the control groups of this process permit. root is the root
// folder of the system.
func withinGroups(root fs.FS, machine Size) Size {
	size := machine
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // other systems have none
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // hierarchy ID, controllers, path of the group
		if len(fields) != 3 {
			continue
		}
		switch controllers, group := fields[1], path.Join("/", fields[2]); {
		case controllers == "":
			size = limitV2(root, group, size)
		case slices.Contains(strings.Split(controllers, ","), "memory"):
			size = limitV1(root, group, size)
		}
	}
	return size
}

// limitV1 applies the limit of a group of cgroup v1. The kernel reports the lowest limit of the group and its parents, also of
// those that a container cannot see.
func limitV1(root fs.FS, group string, size Size) Size {
	const mountPoint = "sys/fs/cgroup/memory"
	folder := path.Join(mountPoint, group)
	if _, err := fs.Stat(root, folder); err != nil { // a container gets the path that its group has on the host, but sees it as the root
		folder = mountPoint
	}
	groupLimit, ok := readNumber(root, path.Join(folder, "memory.stat"), "hierarchical_memory_limit")
	if !ok { // a sandbox that imitates the kernel may report only the group's own limit
		groupLimit, ok = readNumber(root, path.Join(folder, "memory.limit_in_bytes"), "")
	}
	if !ok {
		return size
	}
	used, _ := readNumber(root, path.Join(folder, "memory.stat"), "total_rss")
	return size.within(groupLimit, used)
}

// limitV2 applies the limits of a group of cgroup v2 and of its parents. Folders that this process cannot see are skipped.
func limitV2(root fs.FS, group string, size Size) Size {
	for ; ; group = path.Dir(group) {
		folder := path.Join("sys/fs/cgroup", group)
		// The kernel kills a process above memory.max, and throttles it above memory.high (MemoryHigh= in systemd).
		for _, file := range []string{"memory.max", "memory.high"} {
			if groupLimit, ok := readNumber(root, path.Join(folder, file), ""); ok {
				used, _ := readNumber(root, path.Join(folder, "memory.stat"), "anon")
				size = size.within(groupLimit, used)
			}
		}
		if group == "/" {
			return size
		}
	}
}

// within returns the size under a further limit, of which a part is used.
func (s Size) within(limit, used uint64) Size {
	return Size{Total: min(s.Total, limit), Free: min(s.Free, limit-min(limit, used))}
}

// readNumber reads a number from the line of a file that begins with name. For a file that has only a number, name is "". ok is
// false if there is no number, as for the limit "max".
func readNumber(root fs.FS, file, name string) (n uint64, ok bool) {
	b, _ := fs.ReadFile(root, file)
	for line := range strings.Lines(string(b)) {
		if value, found := strings.CutPrefix(line, name); found {
			if n, err := strconv.ParseUint(strings.TrimSpace(value), 10, 64); err == nil {
				return n, true
			}
		}
	}
	return 0, false
}

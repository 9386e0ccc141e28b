// Package memory says how much memory this process may use, and how much of it is for requests, connections and streams.
package memory

import (
	"io/fs"
	"math"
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
	return limit(os.DirFS("/"), Size{Total: machine.Total, Free: machine.Available}), nil
}

// LimitHeap tells the garbage collector the limit of this process's control groups, unless GOMEMLIMIT is set. The collector then
// works harder near that limit, so that the kernel does not kill the process for its garbage. Go obeys a limit of CPU by itself.
func LimitHeap() {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(heapLimit(os.DirFS("/")))
	}
}

// heapLimit leaves a tenth of the limit for the program's code, the kernel's buffers and health checks.
func heapLimit(root fs.FS) int64 {
	const unlimited = 1 << 62 // cgroup v1 has a larger number where v2 has "max"
	if total := limit(root, Size{Total: unlimited}).Total; total < unlimited {
		return int64(total - total/10)
	}
	return math.MaxInt64
}

// One budget for requests is the memory divided by shareOfMemory, and at most maxShare. There are three such budgets: two in the HTTP
// API (for bodies that arrive, and for requests that are being answered), and one in the RPC server. The garbage collector lets the
// heap grow to twice the memory in use, so the three together may take up to three quarters of the memory.
const (
	shareOfMemory = 8
	maxShare      = 512 << 20
)

// ForRequests returns how many bytes one budget for requests may have.
func ForRequests() int64 { return share(total()) }

func share(total uint64) int64 { return int64(min(total/shareOfMemory, maxShare)) }

// A connection with one waiting query takes up to connBytes, and each further stream up to streamBytes. Connections may take half of
// the memory, and so may the streams of each protocol. A small machine is still permitted minConns and minStreams.
const (
	connBytes   = 128 << 10
	streamBytes = 32 << 10
	minConns    = 4096
	minStreams  = 65536
	// assumedTotal is the memory of a machine whose operating system does not report the size.
	assumedTotal = 8 << 30
)

// Conns returns how many connections of agents a server has memory for.
func Conns() int { return fitting(total(), connBytes, minConns) }

// Streams returns how many streams of one protocol a server has memory for.
func Streams() int { return fitting(total(), streamBytes, minStreams) }

// fitting returns how many objects fit into half of totalBytes, but at least minCount.
func fitting(totalBytes, objectBytes uint64, minCount int) int {
	return max(int(totalBytes/2/objectBytes), minCount)
}

func total() uint64 {
	size, err := Read()
	if err != nil {
		return assumedTotal
	}
	return size.Total
}

// limit returns the smaller of the machine's memory and what the control groups of this process permit. root is the root
// folder of the system.
func limit(root fs.FS, machine Size) Size {
	size := machine
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // other systems have none
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // hierarchy ID, controllers, path of the group
		if len(fields) != 3 {
			continue
		}
		controllers, ownGroup := fields[1], fields[2]
		mountPoint, limitFile, usedLine := "sys/fs/cgroup", "memory.max", "anon" // the names in cgroup v2
		if isCgroupV1 := controllers != ""; isCgroupV1 {
			mountPoint, limitFile, usedLine = "sys/fs/cgroup/memory", "memory.limit_in_bytes", "total_rss"
			if !slices.Contains(strings.Split(controllers, ","), "memory") {
				continue
			}
		}
		// Walk up to the root, because the limits of the parent groups apply too. Some folders may be missing: a container may get
		// the path that its group has on the host, but see that group as the root.
		for group := path.Join("/", ownGroup); ; group = path.Dir(group) {
			folder := path.Join(mountPoint, group)
			if groupLimit, ok := readNumber(root, path.Join(folder, limitFile), ""); ok {
				used, _ := readNumber(root, path.Join(folder, "memory.stat"), usedLine)
				size.Total = min(size.Total, groupLimit)
				size.Free = min(size.Free, groupLimit-min(groupLimit, used))
			}
			if group == "/" {
				break
			}
		}
	}
	return size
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

package memory

import (
	"runtime/debug"
	"testing"
	"testing/fstest"
)

func TestLimitOfContainers(t *testing.T) {
	t.Parallel()
	machine := Size{Total: 5000, Free: 4000}
	for name, c := range map[string]struct {
		files map[string]string
		want  Size
	}{
		"no control groups": {nil, machine},
		"no limit":          {map[string]string{"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "max\n"}, machine},
		"a limit above what the machine has": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "9000\n", "sys/fs/cgroup/memory.stat": "anon 300\n",
		}, machine},
		"a container": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n", "sys/fs/cgroup/memory.stat": "anon 300\nfile 600\n",
		}, Size{1000, 700}},
		"a service, and less for its slice": {map[string]string{
			"proc/self/cgroup": "0::/system.slice/lictor.service\n",
			"sys/fs/cgroup/system.slice/lictor.service/memory.max":  "1000\n",
			"sys/fs/cgroup/system.slice/lictor.service/memory.stat": "anon 300\n",
			"sys/fs/cgroup/system.slice/memory.max":                 "2000\n",
			"sys/fs/cgroup/system.slice/memory.stat":                "anon 1900\n",
		}, Size{1000, 100}},
		"MemoryHigh= alone": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "max\n", "sys/fs/cgroup/memory.high": "1000\n",
			"sys/fs/cgroup/memory.stat": "anon 300\n",
		}, Size{1000, 700}},
		"MemoryHigh= for the slice, below MemoryMax= for the service": {map[string]string{
			"proc/self/cgroup": "0::/a.slice/b\n", "sys/fs/cgroup/a.slice/b/memory.max": "1000\n", "sys/fs/cgroup/a.slice/b/memory.high": "max\n",
			"sys/fs/cgroup/a.slice/memory.high": "800\n",
		}, Size{800, 800}},
		"MemoryHigh= above MemoryMax=": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n", "sys/fs/cgroup/memory.high": "2000\n",
		}, Size{1000, 1000}},
		"more is used than a new limit permits": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n", "sys/fs/cgroup/memory.stat": "anon 1300\n",
		}, Size{1000, 0}},
		"a container with version 1, which sees the path of the host": {map[string]string{
			"proc/self/cgroup":                           "11:cpu,cpuacct:/docker/1234\n5:memory:/docker/1234\n1:name=systemd:/docker/1234\n0::/system.slice/docker.service\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
			"sys/fs/cgroup/memory/memory.stat":           "rss 1\nhierarchical_memory_limit 1000\ntotal_rss 400\n",
		}, Size{1000, 600}},
		"a container with version 1, and a limit on the parent group, which it cannot see": {map[string]string{
			"proc/self/cgroup":                           "4:memory:/tasks/one/container\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.stat":           "hierarchical_memory_limit 1000\nhierarchical_memsw_limit 500\ntotal_rss 400\n",
		}, Size{1000, 600}},
		"a service with version 1": {map[string]string{
			"proc/self/cgroup": "4:memory:/system.slice/lictor.service\n",
			"sys/fs/cgroup/memory/system.slice/lictor.service/memory.stat": "hierarchical_memory_limit 1000\ntotal_rss 400\n",
			"sys/fs/cgroup/memory/memory.stat":                             "hierarchical_memory_limit 9223372036854771712\ntotal_rss 900\n",
		}, Size{1000, 600}},
		"version 1 without a limit": {map[string]string{
			"proc/self/cgroup":                 "4:memory:/\n",
			"sys/fs/cgroup/memory/memory.stat": "hierarchical_memory_limit 9223372036854771712\ntotal_rss 900\n",
		}, machine},
		"version 1 in a sandbox that has no memory.stat": {map[string]string{
			"proc/self/cgroup": "4:memory:/\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "1000\n",
		}, Size{1000, 1000}},
	} {
		root := fstest.MapFS{}
		for file, content := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(content)}
		}
		if got := withinGroups(root, machine); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// The collector gets a limit also outside a container, because an agent may fill most of a small machine.
func TestLimitOfTheHeap(t *testing.T) {
	t.Setenv("GOMEMLIMIT", "")
	const onlyRead = -1
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(onlyRead))
	LimitHeap()
	if got, want := debug.SetMemoryLimit(onlyRead), int64(total()-total()/10); got != want {
		t.Errorf("the limit is %d, want %d", got, want)
	}
}

func TestRequestBudget(t *testing.T) {
	t.Parallel()
	for total, want := range map[uint64]int64{128 << 20: 64 << 20, 1 << 30: 256 << 20, 4 << 30: 1 << 30, 64 << 30: 1 << 30} {
		if got := requestBudget(total); got != want {
			t.Errorf("of %d MiB: %d MiB, want %d", total>>20, got>>20, want>>20)
		}
	}
}

func TestConnectionsAndStreamsThatFit(t *testing.T) {
	for total, want := range map[uint64][2]int{512 << 20: {2048, 5461}, 1 << 30: {4096, 10922}, 48 << 30: {196608, 524288}} {
		if got := [2]int{connsIn(total), streamsIn(total)}; got != want {
			t.Errorf("connections and streams in %d MiB: %d, want %d", total>>20, got, want)
		}
	}
}

//go:build linux && scale

package scale

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"lictor/test/harness"
)

// starveServers confines all servers and a busy loop to one processor, until its result is called. So they are overloaded on a machine of
// any size. The light agents keep the other processors: real ones have their own, and do not run into timeouts because thousands of others
// stand before them in one run queue.
func (c *cluster) starveServers(t *testing.T) (end func()) {
	var all, one unix.CPUSet
	harness.Must(t, unix.SchedGetaffinity(0, &all))
	for cpu := 0; one.Count() == 0; cpu++ {
		if all.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	confineServers := func(cpus *unix.CPUSet) {
		for _, s := range c.servers.Running() {
			harness.Must(t, confine(s.Pid(), cpus))
		}
	}
	loop := exec.CommandContext(t.Context(), "sh", "-c", "while kill -0 $PPID; do :; done")
	harness.Must(t, loop.Start())
	harness.Must(t, confine(loop.Process.Pid, &one))
	confineServers(&one)
	return func() {
		loop.Process.Kill()
		loop.Wait()
		confineServers(&all)
	}
}

// confine lets a process run only on some processors. Linux has that setting for each thread, and new threads inherit it.
func confine(pid int, cpus *unix.CPUSet) error {
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if failure := unix.SchedSetaffinity(id, cpus); failure != unix.ESRCH { // the thread may have ended
			err = errors.Join(err, failure)
		}
	}
	return err
}

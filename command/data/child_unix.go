//go:build unix

package data

import (
	"crypto/rand"
	"os/exec"
	"slices"
	"sync"
	"syscall"

	"github.com/shirou/gopsutil/v4/process"
	"golang.org/x/sys/unix"
)

// family is a program with the processes that it has started, except daemons, which have left its session. Stopping only the program
// is not enough: it is usually a shell, whose commands would go on without the lock. The process group cannot stand for the family,
// because it also has this command, and perhaps the script that has called this command.
type family struct {
	cmd *exec.Cmd
	// mark is an entry in the program's environment. On Linux, it identifies a descendant whose parent has exited.
	mark string
	// descendants are the results of the latest search. They stay in the family when their parents exit.
	descendants []int
}

// newFamily must be called after cmd.Env is set, and before cmd starts.
func newFamily(cmd *exec.Cmd) *family {
	f := &family{cmd: cmd, mark: "LICTOR_CHILD_ID=" + rand.Text()}
	cmd.Env = append(cmd.Env, f.mark)
	return f
}

// signal sends s to each process of the latest search. The program is first, so that a shell does not go on to its next command.
func (f *family) signal(s syscall.Signal) {
	_ = f.cmd.Process.Signal(s)
	for _, pid := range f.descendants {
		_ = syscall.Kill(pid, s)
	}
}

// isRunning searches again, and reports whether any process of the family runs.
func (f *family) isRunning() bool {
	programRuns := f.cmd.Process.Signal(syscall.Signal(0)) == nil // first, because it may start a process and exit during the search
	f.findDescendants()
	return programRuns || len(f.descendants) > 0
}

// findDescendants updates f.descendants. It finds none on a system that does not list its processes.
func (f *family) findDescendants() {
	program := f.cmd.Process.Pid
	found := []int{program}
	childrenOf := map[int][]int{}
	for _, p := range processesOfSession() {
		pid := int(p.Pid)
		if pid == program {
			continue
		}
		if env, _ := p.Environ(); slices.Contains(env, f.mark) || slices.Contains(f.descendants, pid) {
			found = append(found, pid)
		} else if parent, err := p.Ppid(); err == nil {
			childrenOf[int(parent)] = append(childrenOf[int(parent)], pid)
		}
	}
	for i := 0; i < len(found); i++ {
		found = append(found, childrenOf[found[i]]...)
	}
	f.descendants = slices.DeleteFunc(found[1:], isZombie)
}

// processesOfSession returns the processes in the session of this process.
func processesOfSession() (found []*process.Process) {
	ownSession, _ := unix.Getsid(0)
	pids, _ := process.Pids()
	for _, pid := range pids {
		if session, err := unix.Getsid(int(pid)); err == nil && session == ownSession {
			found = append(found, &process.Process{Pid: pid})
		}
	}
	return found
}

// isZombie reports whether a process has exited, and waits for its parent. In a container without an init process, it waits for ever.
func isZombie(pid int) bool {
	status, _ := (&process.Process{Pid: int32(pid)}).Status()
	return slices.Contains(status, process.Zombie)
}

// startWitness starts an idle process in the group of this one, because a signal does not say whether it was sent to the whole group.
// The result ends that process, and reports whether a signal has reached it. It reports false on a machine without a shell.
func startWitness() (wasSignaled func() bool) {
	cmd := exec.Command("/bin/sh", "-c", "trap 'exit 1' INT QUIT; read -r line; exit 0")
	input, err := cmd.StdinPipe()
	if err != nil || cmd.Start() != nil {
		return func() bool { return false }
	}
	return sync.OnceValue(func() bool {
		input.Close()
		_ = cmd.Process.Signal(syscall.SIGCONT) // Ctrl-Z may have stopped it
		return cmd.Wait() != nil
	})
}

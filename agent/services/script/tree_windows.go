package script

import (
	"os/exec"

	"golang.org/x/sys/windows"
)

// Shell returns the arguments that run a line in the shell of the system.
func Shell(line string) []string { return []string{"cmd", "/C", line} }

// tree is a program with the processes that it started. On Windows that is a job object.
// It misses processes that were started before the program was added to the job.
type tree struct {
	cmd *exec.Cmd
	job windows.Handle
}

func newTree(cmd *exec.Cmd) *tree {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		job = 0
	}
	return &tree{cmd, job}
}

func (t *tree) started() {
	if t.job == 0 {
		return
	}
	h, err := windows.OpenProcess(windows.PROCESS_SET_QUOTA|windows.PROCESS_TERMINATE, false, uint32(t.cmd.Process.Pid))
	if err != nil {
		return // the program has already ended
	}
	defer windows.CloseHandle(h)
	_ = windows.AssignProcessToJobObject(t.job, h) // if this fails, kill still ends the program itself
}

func (t *tree) kill() error {
	if t.job != 0 {
		_ = windows.TerminateJobObject(t.job, 1)
	}
	return t.cmd.Process.Kill()
}

func (t *tree) close() {
	if t.job != 0 {
		windows.CloseHandle(t.job)
	}
}

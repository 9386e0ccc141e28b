// Package launch starts the process of an agent, for package harness and for the benchmarks. It adds no settings of its own, so the
// program can be this build of Lictor, an earlier one, or Consul.
package launch

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// Agent says how to start an agent. Only Program is required.
type Agent struct {
	Program string
	Wrap    []string  // a command that takes the program and its arguments as its last ones
	Dir     string    // the working folder
	Env     []string  // is added to Environment
	Output  io.Writer // gets what the agent prints

	// The agent reads these in this order.
	ConfigDir  string
	ConfigFile string
	Flags      []string

	// Config is written to ConfigFile as JSON, unless it is nil.
	Config map[string]any
}

// Start starts the agent, and does not wait for anything. The caller must end the process.
func (a Agent) Start() (*Process, error) {
	if a.Config != nil {
		b, err := json.MarshalIndent(a.Config, "", "  ")
		if err != nil {
			return nil, err
		}
		if err := os.WriteFile(a.ConfigFile, append(b, '\n'), 0o600); err != nil {
			return nil, err
		}
	}
	line := append(slices.Clone(a.Wrap), a.Program, "agent")
	if a.ConfigDir != "" {
		line = append(line, "-config-dir="+a.ConfigDir)
	}
	if a.ConfigFile != "" {
		line = append(line, "-config-file="+a.ConfigFile)
	}
	line = append(line, a.Flags...)
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Dir, cmd.Env = a.Dir, append(Environment(), a.Env...)
	cmd.Stdout, cmd.Stderr = a.Output, a.Output
	return Start(cmd)
}

// Environment returns the environment without what would steer lictor. A program with the race detector sleeps before it exits, by
// default for a second: every command would.
func Environment() []string {
	var env []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "LICTOR_") && !strings.HasPrefix(kv, "CONSUL_") {
			env = append(env, kv)
		}
	}
	return append(env, "GORACE=halt_on_error=0 atexit_sleep_ms=20")
}

// Process is a process that was started. Its methods may be called from several goroutines.
type Process struct {
	Pid  int
	Done <-chan struct{} // is closed once the process has exited

	cmd *exec.Cmd
}

// Start starts any command.
func Start(cmd *exec.Cmd) (*Process, error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	done := make(chan struct{})
	go func() {
		cmd.Wait() // the status is read from ProcessState
		close(done)
	}()
	return &Process{Pid: cmd.Process.Pid, Done: done, cmd: cmd}, nil
}

// Signal sends a signal to the process.
func (p *Process) Signal(sig os.Signal) error { return p.cmd.Process.Signal(sig) }

// Kill ends the process at once, and waits until it has exited.
func (p *Process) Kill() {
	p.cmd.Process.Kill()
	<-p.Done
}

// ExitCode waits until the process has exited, and returns its status, or -1 if a signal has ended it.
func (p *Process) ExitCode() int {
	<-p.Done
	return p.cmd.ProcessState.ExitCode()
}

// Memory returns a field of /proc/PID/status in bytes, such as VmRSS. Linux only.
func Memory(pid int, field string) (int64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "\n"+field+":")
	var kb int64
	if _, err := fmt.Sscan(rest, &kb); err != nil {
		return 0, fmt.Errorf("read %s of process %d: %w", field, pid, err)
	}
	return kb << 10, nil
}

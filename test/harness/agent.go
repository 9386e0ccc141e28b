package harness

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness/launch"
)

// Agent is one agent, of lictor unless Run says otherwise: an address, a folder (its working folder, with the
// configuration in consul.d and the data in data) and, between Start and Stop,
// a process. Its methods may be called from several goroutines.
type Agent struct {
	Name, IP, Dir string
	Server        bool
	Datacenter    string
	Alone         bool // it is not told to join the other servers
	Bare          bool // it gets no configuration files at all: flags only
	// DefaultTimers is for tests of a claim that no request fails. The agent keeps the defaults of performance, gossip_lan and
	// gossip_wan, whatever Set is given, and the harness changes neither retry_interval nor autopilot.
	DefaultTimers bool

	c    *Cluster
	log  *Log
	link Link // empty if it runs in the network namespace of the test

	mu      sync.Mutex     // guards the fields below
	overlay map[string]any // the second configuration file
	args    []string       // further flags at every start
	env     []string       // further environment at every start
	wrap    []string       // a command that runs what follows it
	program string         // Consul's, "" for lictor
	consul  bool           // it ran Consul at some time
	proc    *process       // nil while it does not run
	up      bool           // runs, and is not being restarted
	epoch   int            // counts changes of up
}

type process struct {
	*launch.Process
	args []string // of Launch
	mark int      // where its log begins

	consul bool // the program is Consul
}

// Set sets keys of the agent's second configuration file, which holds what is
// peculiar to this machine: its name, its addresses and its data folder. Keys
// set here win over those of the files given to Config.
func (a *Agent) Set(keys map[string]any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.Copy(a.overlay, keys)
	if dc, ok := keys["datacenter"].(string); ok {
		a.Datacenter = dc
	}
}

// Flags sets flags that every later start has.
func (a *Agent) Flags(args ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.args = args
}

// Env sets variables that every later start has in its environment.
func (a *Agent) Env(env ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.env = env
}

// Wrap has every later start run by a command that takes the program and its
// arguments as its last ones.
func (a *Agent) Wrap(command ...string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.wrap = command
}

// Config makes files, by name, the whole content of consul.d. The content is
// written as it is, byte for byte.
func (a *Agent) Config(files map[string][]byte) error {
	dir := filepath.Join(a.Dir, "consul.d")
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for name, b := range files {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// localConfig returns the keys of the second configuration file.
func (a *Agent) localConfig() map[string]any {
	overlay := map[string]any{
		"node_name":      a.Name,
		"server":         a.Server,
		"data_dir":       a.DataDir(),
		"bind_addr":      a.IP,
		"client_addr":    a.IP,
		"retry_interval": "500ms",
		"performance":    map[string]any{"leave_drain_time": "100ms"},
	}
	a.mu.Lock()
	if a.program != "" {
		overlay["disable_update_check"] = true // it would ask a host on the internet
	} else if a.Server { // tests may run where the disk is nearly full
		overlay["raft_min_free_disk_mb"] = 0
	}
	maps.Copy(overlay, a.overlay)
	a.mu.Unlock()
	if a.DefaultTimers {
		for _, key := range []string{"performance", "gossip_lan", "gossip_wan", "retry_interval", "retry_interval_wan"} {
			delete(overlay, key)
		}
	} else if a.Server {
		// On a busy machine, a server needs so long to start again that the others would take it out of the cluster.
		autopilot := map[string]any{"cleanup_dead_servers": false}
		if set, ok := overlay["autopilot"].(map[string]any); ok {
			maps.Copy(autopilot, set)
		}
		overlay["autopilot"] = autopilot
	}
	return overlay
}

// DataDir is the agent's data folder, unless Set names another one.
func (a *Agent) DataDir() string { return filepath.Join(a.Dir, "data") }

// dataDir is the data folder that the agent uses.
func (a *Agent) dataDir() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if dir, ok := a.overlay["data_dir"].(string); ok {
		return dir
	}
	return a.DataDir()
}

// Log is what the agent has printed.
func (a *Agent) Log() *Log { return a.log }

// Up reports whether the agent runs and is not being restarted.
func (a *Agent) Up() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.up
}

// State is for who watches: whether the agent is up, and a number that changes
// whenever that does.
func (a *Agent) State() (up bool, epoch int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.up, a.epoch
}

func (a *Agent) setUp(up bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.up, a.epoch = up, a.epoch+1
}

// Start starts the agent, joined to the servers of its datacenter, and waits
// until its API answers. args are further flags for this start.
func (a *Agent) Start(args ...string) error {
	if err := a.Launch(args...); err != nil {
		return err
	}
	return a.Ready()
}

// Ready waits until the API of an agent that was launched answers; from then on
// the agent counts as up.
func (a *Agent) Ready() error {
	if err := a.ready(); err != nil {
		return err
	}
	a.setUp(true)
	return nil
}

// Init runs "lictor init" in the agent's folder, with the configuration that Launch would give it.
func (a *Agent) Init(args ...string) (Result, error) {
	config, err := json.Marshal(a.localConfig())
	if err == nil {
		err = errors.Join(os.MkdirAll(filepath.Join(a.Dir, "consul.d"), 0o700), a.Put(map[string][]byte{"local.json": config}))
	}
	if err != nil {
		return Result{}, err
	}
	return a.c.CLI(a.Dir, append([]string{"init", "-config-dir=consul.d", "-config-file=local.json"}, args...)...)
}

// Launch starts the agent and does not wait for anything.
func (a *Agent) Launch(args ...string) error {
	how := launch.Agent{Dir: a.Dir, Output: a.log}
	if !a.Bare {
		if err := os.MkdirAll(filepath.Join(a.Dir, "consul.d"), 0o700); err != nil {
			return err
		}
		how.ConfigDir, how.ConfigFile, how.Config = "consul.d", filepath.Join(a.Dir, "local.json"), a.localConfig()
	}
	for _, other := range a.c.Agents() {
		if !a.Alone && !a.Bare && other != a && other.Server && other.Datacenter == a.Datacenter {
			how.Flags = append(how.Flags, "-retry-join="+other.IP)
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.proc != nil {
		return fmt.Errorf("%s runs already", a.Name)
	}
	how.Flags = slices.Concat(how.Flags, a.args, args)
	how.Program, how.Wrap, how.Env = cmp.Or(a.program, filepath.Join(a.c.bin, "lictor")), a.wrap, a.env
	if a.link.Namespace != "" { // ip executes the program: the process is the agent's own
		how.Wrap = append([]string{"ip", "netns", "exec", a.link.Namespace}, how.Wrap...)
	}
	a.c.mu.Lock()
	closed := a.c.closed
	a.c.mu.Unlock()
	if closed {
		return errors.New("the cluster is closed")
	}
	mark := a.log.Mark()
	p, err := how.Start()
	if err != nil {
		return err
	}
	a.proc = &process{Process: p, args: args, mark: mark, consul: a.program != ""}
	return nil
}

func (a *Agent) process() *process {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.proc
}

// ready waits until the API answers, or the process has ended.
func (a *Agent) ready() error {
	return Poll(a.Name+"'s API to answer", func() error {
		p := a.process()
		select {
		case <-p.Done:
			if startCrash.MatchString(a.log.Since(p.mark)) {
				a.Kill()
				return errors.Join(errors.New("it crashed, and starts again"), a.Launch(p.args...))
			}
			return stop{fmt.Errorf("%s has exited with status %d:\n%s", a.Name, p.ExitCode(), a.log.Tail(30))}
		default:
		}
		var self struct{ Config struct{ NodeName string } }
		return a.GetJSON("/v1/agent/self", &self)
	})
}

// Signal sends a signal to the process.
func (a *Agent) Signal(sig syscall.Signal) error {
	p := a.process()
	if p == nil {
		return fmt.Errorf("%s does not run", a.Name)
	}
	if sig == syscall.SIGINT && p.consul {
		go p.insistOnEnd()
	}
	return p.Signal(sig)
}

// insistOnEnd ends a process of Consul that has got SIGINT, as a service manager would. Now and then, Consul 1.7 misses the
// signal, or hangs while it stops. A process of Lictor gets no such help: its test fails.
func (p *process) insistOnEnd() {
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		select {
		case <-p.Done:
			return
		case <-time.After(15 * time.Second):
			p.Signal(sig)
		}
	}
}

// Stop sends sig, waits for the process to end and returns its exit status.
func (a *Agent) Stop(sig syscall.Signal) (int, error) {
	a.setUp(false)
	if err := a.Signal(sig); err != nil {
		return 0, err
	}
	return a.Wait()
}

// Wait waits for the process to end and returns its exit status, -1 if a signal
// ended it.
func (a *Agent) Wait() (int, error) {
	p := a.process()
	if p == nil {
		return 0, fmt.Errorf("%s does not run", a.Name)
	}
	select {
	case <-p.Done:
	case <-time.After(Patience):
		p.Signal(syscall.SIGABRT) // shows what it is doing
		select {
		case <-p.Done:
		case <-time.After(10 * time.Second):
			p.Kill()
		}
		return 0, fmt.Errorf("%s had not ended after %s", a.Name, Patience)
	}
	a.setUp(false)
	a.mu.Lock()
	a.proc = nil
	a.mu.Unlock()
	return p.ExitCode(), nil
}

// Exited reports whether the agent has no running process.
func (a *Agent) Exited() bool {
	p := a.process()
	if p == nil {
		return true
	}
	select {
	case <-p.Done:
		return true
	default:
		return false
	}
}

// Kill ends the process at once, if there is one.
func (a *Agent) Kill() {
	p := a.process()
	if p == nil {
		return
	}
	a.setUp(false)
	p.Kill()
	a.mu.Lock()
	a.proc = nil
	a.mu.Unlock()
}

// Restart is one step of a rolling restart: SIGINT, as an operator's Ctrl-C,
// then a start, then waiting until every agent sees every other alive. Until
// then the agent counts as being restarted.
func (a *Agent) Restart() error {
	if _, err := a.Stop(syscall.SIGINT); err != nil {
		return err
	}
	return a.Return()
}

// Return is Start for an agent that was up before: it counts as being restarted until
// every agent sees every other alive. args are further flags for this start.
func (a *Agent) Return(args ...string) error {
	if err := a.Launch(args...); err != nil {
		return err
	}
	if err := a.ready(); err != nil {
		return err
	}
	if err := a.settled(); err != nil {
		return err
	}
	a.setUp(true)
	return nil
}

// settled waits until the others of its datacenter see this agent alive and it sees them. Servers
// also have to see each other in the WAN pool, if there is one.
func (a *Agent) settled() error {
	others := slices.DeleteFunc(a.c.Running(), func(o *Agent) bool { return o.Datacenter != a.Datacenter })
	return Poll(a.Name+" and the others to see each other", func() error {
		if err := a.sees(others, false); err != nil || !a.Server {
			return err
		}
		return a.sees(slices.DeleteFunc(slices.Clone(others), func(o *Agent) bool { return !o.Server }), true)
	})
}

// sees returns an error unless this agent and each of the others see each other alive.
func (a *Agent) sees(others []*Agent, wan bool) error {
	mine, err := a.Members(wan)
	if err != nil || len(mine) == 0 { // without a WAN pool, there are no members
		return err
	}
	name := func(a *Agent) string {
		if wan {
			return a.Name + "." + a.Datacenter
		}
		return a.Name
	}
	for _, o := range others {
		if mine[name(o)] != "alive" {
			return fmt.Errorf("%s sees %s as %q", a.Name, name(o), mine[name(o)])
		}
		theirs, err := o.Members(wan)
		if err != nil {
			return err
		}
		if theirs[name(a)] != "alive" {
			return fmt.Errorf("%s sees %s as %q", o.Name, name(a), theirs[name(a)])
		}
	}
	return nil
}

// Keyring is the content of the agent's keyring file ("local" or "remote"): ""
// if there is none.
func (a *Agent) Keyring(which string) (string, error) {
	b, err := os.ReadFile(filepath.Join(a.DataDir(), "serf", which+".keyring"))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(b), err
}

// RemoveKeyrings removes the agent's keyring files: the documented way to start
// from encrypt again.
func (a *Agent) RemoveKeyrings() error {
	files, err := filepath.Glob(filepath.Join(a.DataDir(), "serf", "*.keyring"))
	for _, f := range files {
		err = errors.Join(err, os.Remove(f))
	}
	return err
}

// RSS is the resident memory of the process in bytes, and VM its address space:
// what an allocation takes that is never touched. Linux only.
func (a *Agent) RSS() (rss, vm int64, err error) {
	p := a.process()
	if p == nil {
		return 0, 0, fmt.Errorf("%s does not run", a.Name)
	}
	if rss, err = launch.Memory(p.Pid, "VmRSS"); err != nil {
		return 0, 0, err
	}
	vm, err = launch.Memory(p.Pid, "VmSize")
	return rss, vm, err
}

// Files is how many files the process has open. Linux only.
func (a *Agent) Files() (int, error) {
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", a.Pid()))
	return len(files), err
}

// Pid is the process's id, 0 while it does not run.
func (a *Agent) Pid() int {
	if p := a.process(); p != nil {
		return p.Pid
	}
	return 0
}

// RunOlder lets an agent run another program, until its Wrap is called.
func RunOlder(a *Agent, program string) { a.Wrap("sh", "-c", `shift; exec "$0" "$@"`, program) }

// WalkLive calls visit for dir and everything below it, while an agent writes there. It leaves out what the agent renames or removes
// meanwhile: temporary files, and old snapshots.
func WalkLive(t testing.TB, dir string, visit func(path string, d fs.DirEntry) error) {
	t.Helper()
	Must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil {
			err = visit(path, d)
		}
		if path != dir && errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}))
}

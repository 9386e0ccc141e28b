//go:build unix

package data

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/test/harness/expect"
)

func lock(ctx context.Context, f *fakeKV, stdin string, args ...string) clitest.Outcome {
	return clitest.RunWithInput(ctx, nil, stdin, map[string]string{"LICTOR_HTTP_ADDR": f.addr}, append([]string{"lock"}, args...)...)
}

func TestLock(t *testing.T) {
	t.Parallel()
	const verbose = "Setting up lock at path: p/.lock\nAttempting lock acquisition\nStarting handler\nChild terminated, releasing lock\nCleanup succeeded\n"
	around := func(child string) string { return strings.Replace(verbose, "handler\n", "handler\n"+child, 1) }
	for _, tt := range []struct {
		name    string
		args    []string
		status  int
		out     string
		errOut  string
		session string
	}{
		{"runs", []string{"p", "echo $LICTOR_LOCK_HELD $CONSUL_LOCK_HELD"}, 0, around("true true\n"), "", "Lictor lock for 'echo' at 'p' 15s release"},
		{"no shell", []string{"-shell=false", "p", "echo", "$HOME", "a  b"}, 0, around("$HOME a  b\n"), "", "Lictor lock for 'echo' at 'p' 15s release"},
		{"stdin", []string{"-pass-stdin", "p", "cat"}, 0, around("piped"), "", "Lictor lock for 'cat' at 'p' 15s release"},
		{"named", []string{"-name=mine", "p", "true"}, 0, verbose, "", "mine 15s release"},
		{"fails", []string{"p", "exit 7"}, 0, verbose, "Error running handler: exit status 7\n", "Lictor lock for 'exit' at 'p' 15s release"},
		{"fails, and so do we", []string{"-child-exit-code", "p", "exit 7"}, 2, verbose, "Error running handler: exit status 7\n", "Lictor lock for 'exit' at 'p' 15s release"},
		{"no such program", []string{"-shell=false", "p", "/nonexistent"}, 1, verbose, "Error running handler: fork/exec /nonexistent: no such file or directory\n", "Lictor lock for '/nonexistent' at 'p' 15s release"},
		{"semaphore", []string{"-n=2", "p", "true"}, 0, strings.Replace(verbose, "lock at path: p/.lock", "semaphore (limit 2) at prefix: p", 1), "", "Lictor lock for 'true' at 'p' 15s delete"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := serveKV(t)
			got := lock(t.Context(), f, "piped", append([]string{"-verbose"}, tt.args...)...)
			if got.Status != tt.status || got.Out != tt.out || got.ErrOut != tt.errOut {
				t.Errorf("%+v", got)
			}
			if keys, sessions := f.state(); len(keys) > 0 || len(sessions) > 0 {
				t.Errorf("left behind: %v %v", keys, sessions)
			}
			if !slices.Equal(f.made, []string{tt.session}) {
				t.Errorf("sessions %q, want %q", f.made, tt.session)
			}
		})
	}
}

func TestLockMisuse(t *testing.T) {
	for args, want := range map[string]string{
		"p":                  "Key prefix and child command must be specified",
		"-n=0 p true":        "Lock holder limit must be positive",
		"-timeout=-1s p x":   "may be negative",
		"-monitor-retry=x p": "takes a number",
	} {
		got := lock(t.Context(), serveKV(t), "", clitest.Words(args)...)
		if got.Status != 1 || !strings.Contains(got.ErrOut, want) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

func TestLockThatSomebodyElseHolds(t *testing.T) {
	f := serveKV(t)
	f.put(&api.KVPair{Key: "p/.lock", Flags: api.LockFlagValue, Session: "theirs"})
	if got := lock(t.Context(), f, "", "-timeout=1ms", "p", "echo ran"); got.Status != 1 || got.Out != "" || got.ErrOut != "Lock acquisition failed: the lock did not become free within 1ms\n" {
		t.Errorf("%+v", got)
	}
	f.put(&api.KVPair{Key: "q/.lock", Flags: 1})
	if got := lock(t.Context(), f, "", "q", "echo ran"); got.Status != 1 || got.Out != "" || !strings.Contains(got.ErrOut, "Existing key does not match lock use") {
		t.Errorf("%+v", got)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan clitest.Outcome)
	go func() { done <- lock(ctx, f, "", "p", "echo ran") }()
	f.hasSession(t)
	cancel()
	if got := <-done; got.Status != 128+15 || got.Out != "" || got.ErrOut != "Shutdown triggered during lock acquisition\n" {
		t.Errorf("%+v", got)
	}
	if _, sessions := f.state(); len(sessions) > 0 {
		t.Errorf("left behind: %v", sessions)
	}
}

// A command that waits for the lock has the same patience with its agent as the holder of the lock.
func TestWaitForTheLockOutlivesAFault(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(http.ResponseWriter){
		"the agent restarts": func(http.ResponseWriter) { panic(http.ErrAbortHandler) },
		"there is no leader": func(w http.ResponseWriter) { http.Error(w, "No cluster leader", http.StatusInternalServerError) },
	} {
		for option, want := range map[string]string{"-n=1": "ran\n", "-n=2": "ran\n", "-monitor-retry=0": "", "-timeout=1ms": ""} {
			t.Run(name+" "+option, func(t *testing.T) {
				t.Parallel()
				f := serveKV(t)
				var failed atomic.Bool
				srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, "/v1/kv/") && !failed.Swap(true) {
						fail(w)
						return
					}
					f.ServeHTTP(w, r)
				}))
				t.Cleanup(srv.Close)
				got := lock(t.Context(), f, "", "-http-addr="+srv.URL, option, "p", "echo ran")
				if got.Out != want || (got.Status == 0) != (want != "") {
					t.Errorf("%+v", got)
				}
			})
		}
	}
}

// withGrandchild returns a shell command that starts a grandchild, writes the grandchild's process id
// into a fifo, and runs until it gets a signal.
func withGrandchild(t *testing.T) (line string, grandchild func() int) {
	t.Helper()
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("(sh -c 'echo $$ > %s; exec sleep 1000' & wait) & wait", fifo), func() int { return readPID(t, fifo) }
}

// readPID waits until a process writes its id into a fifo.
func readPID(t *testing.T, fifo string) int {
	t.Helper()
	giveUp := time.AfterFunc(expect.Patience, func() { _ = os.WriteFile(fifo, []byte("no process has written its id"), 0) })
	defer giveUp.Stop()
	b, err := os.ReadFile(fifo)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

// isGone waits until the process has ended.
func isGone(t *testing.T, pid int) {
	t.Helper()
	for !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		if stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)); err == nil && strings.Contains(string(stat), ") Z ") {
			return // whoever adopted it has not looked yet
		}
		select {
		case <-t.Context().Done():
			t.Fatal("the grandchild lives")
		case <-time.After(time.Millisecond):
		}
	}
}

func TestLostLockEndsTheChild(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"p"}, {"-n=2", "p"}} {
		f := serveKV(t)
		line, grandchild := withGrandchild(t)
		done := make(chan clitest.Outcome)
		go func() { done <- lock(t.Context(), f, "", append(args, line)...) }()
		pid := grandchild()
		_, sessions := f.state()
		f.destroy(sessions[0])
		got := <-done
		if got.Status != 1 || !strings.HasPrefix(got.ErrOut, "Lock lost, the child was stopped\n") {
			t.Errorf("%v: %+v", args, got)
		}
		isGone(t, pid)
	}
}

func TestStoppedLockEndsTheChildAndReleases(t *testing.T) {
	t.Parallel()
	f := serveKV(t)
	line, grandchild := withGrandchild(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan clitest.Outcome)
	go func() { done <- lock(ctx, f, "", "-verbose", "p", line) }()
	pid := grandchild()
	cancel()
	got := <-done
	if got.Status != 0 || !strings.Contains(got.ErrOut, "the child was stopped") || !strings.HasSuffix(got.Out, "releasing lock\nCleanup succeeded\n") {
		t.Errorf("%+v", got)
	}
	isGone(t, pid)
	if keys, sessions := f.state(); len(keys) > 0 || len(sessions) > 0 {
		t.Errorf("left behind: %v %v", keys, sessions)
	}
}

// startLock starts a process that holds a lock, and waits until its child runs. launcher is a program that starts it, or
// nothing. The child runs the shell command onTerm when it gets SIGTERM.
func startLock(t *testing.T, addr, onTerm string, launcher ...string) (cmd *exec.Cmd, child int, errOut *strings.Builder) {
	t.Helper()
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	args := append(launcher, os.Args[0], "lock", "p", fmt.Sprintf("trap '%s' TERM; echo $$ > %s; while :; do sleep 0.01; done", onTerm, fifo))
	errOut = &strings.Builder{}
	cmd = exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Env, cmd.Stderr = append(os.Environ(), clitest.AsProgram+"=1", "LICTOR_HTTP_ADDR="+addr), errOut
	cmd.WaitDelay = time.Second // for a child that still has the output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd, readPID(t, fifo), errOut
}

// If SIGTERM or an interrupt stops the command, a supervisor such as systemd sees no failure, whatever the child's exit status is.
func TestLockUnderASupervisor(t *testing.T) {
	t.Parallel()
	const stopped = "Shutdown triggered, the child was stopped\n"
	for _, tt := range []struct {
		name, onTerm string
		signal       syscall.Signal
		again        bool // send the signal until the child is gone
		status       string
		errOut       string
	}{
		{"ends well", "exit 0", syscall.SIGTERM, false, "exit status 0", stopped},
		{"fails", "exit 7", syscall.SIGTERM, false, "exit status 0", "Error running handler: exit status 7\n"},
		{"ends by SIGTERM", "trap - TERM; kill $$", syscall.SIGTERM, false, "exit status 0", stopped},
		{"ends by an interrupt", "trap - TERM; kill $$", syscall.SIGINT, false, "exit status 0", stopped},
		{"loses its terminal", "trap - TERM; kill $$", syscall.SIGHUP, false, "signal: hangup", stopped},
		{"quits", "trap - TERM; kill $$", syscall.SIGQUIT, false, "exit status 131", stopped},
		{"crashes", "kill -SEGV $$", syscall.SIGTERM, false, "exit status 0", "Error running handler: signal: segmentation fault\n"},
		{"does not end", ":", syscall.SIGTERM, true, "exit status 0", "The child was killed because of the second signal\n"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			f := serveKV(t)
			cmd, pid, errOut := startLock(t, f.addr, tt.onTerm)
			for signal := true; signal; signal = tt.again && syscall.Kill(pid, 0) == nil {
				if err := cmd.Process.Signal(tt.signal); err != nil {
					t.Fatal(err)
				}
				time.Sleep(10 * time.Millisecond) // real time: the pace at which the supervisor repeats its signal
			}
			_ = cmd.Wait() // ProcessState says how it has ended
			if syscall.Kill(pid, 0) == nil {
				t.Error("the child lives")
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
			text := strings.ReplaceAll(errOut.String(), "Terminated\n", "") // from the shell, about its sleep
			text = strings.ReplaceAll(text, " (core dumped)", "")           // if the system wants that
			if got := cmd.ProcessState.String(); got != tt.status || text != tt.errOut {
				t.Errorf("it ended with %s and %q, want %s and %q", got, text, tt.status, tt.errOut)
			}
			if keys, sessions := f.state(); len(keys) > 0 || len(sessions) > 0 {
				t.Errorf("left behind: %v %v", keys, sessions)
			}
		})
	}
}

func TestStoppedLockThatCannotBeReleasedFails(t *testing.T) {
	t.Parallel()
	f := serveKV(t)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("release") {
			http.Error(w, "boom", http.StatusInternalServerError)
			return
		}
		f.ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	cmd, _, errOut := startLock(t, srv.URL, "trap - TERM; kill $$")
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil || err.Error() != "exit status 1" || !strings.Contains(errOut.String(), "Lock release failed") {
		t.Errorf("it ended with %v and %q", err, errOut)
	}
}

// An agent that accepts a request and does not answer must not keep lock for ever.
func TestLockWithASilentAgent(t *testing.T) {
	t.Parallel()
	for silent, errOut := range map[string]string{ // the method and the path of the request without an answer
		"PUT /v1/session/create":     "Shutdown triggered during lock acquisition\n",
		"PUT /v1/kv/p/.lock?release": "Lock release failed: the agent did not respond within 100ms\n",
		"PUT /v1/session/destroy/":   "", // on a slow machine, the lock is not released either
	} {
		t.Run(silent, func(t *testing.T) {
			t.Parallel()
			f := serveKV(t)
			ctx, stop := context.WithCancel(t.Context())
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				request := r.Method + " " + r.URL.Path
				if r.URL.Query().Has("release") {
					request += "?release"
				}
				if strings.HasPrefix(request, silent) {
					_, _ = io.Copy(io.Discard, r.Body) // otherwise the server does not see that the client has gone
					stop()
					<-r.Context().Done()
					return
				}
				f.ServeHTTP(w, r)
			}))
			t.Cleanup(srv.Close)
			var stderr strings.Builder
			env := &cli.Environment{
				Getenv: func(string) string { return "" }, Stdout: io.Discard, Stderr: &stderr, Defaults: cli.Addresses{HTTP: srv.URL},
			}
			_, in := lockCommand.WithEnvironment(env).NewInvocation()
			in.Args = []string{"p", "true"}
			o := &lockOptions{limit: 1, shell: true, ttl: lockTTL, releaseTimeout: 100 * time.Millisecond}
			if status := o.run(ctx, t.Context(), in); !strings.Contains(stderr.String(), errOut) {
				t.Errorf("status %d, errors %q, want %q", status, &stderr, errOut)
			}
		})
	}
}

// If the agent falls silent while the child runs, the servers give the lock to somebody else soon after lockTTL.
func TestSessionExpiresWithoutAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var answered time.Time
		requests := 0
		conf := api.DefaultConfig()
		conf.HttpClient = &http.Client{Transport: fakeTransport(func(r *http.Request) (*http.Response, error) {
			switch requests++; {
			case !strings.HasPrefix(r.URL.Path, "/v1/session/renew/"):
				return nil, errors.New("unreachable")
			case requests == 2:
				return nil, errors.New("unreachable for a moment")
			case requests > 3:
				<-r.Context().Done()
				return nil, r.Context().Err()
			}
			answered = time.Now()
			return &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(`[{"ID":"s","TTL":"15s"}]`))}, nil
		})}
		c, err := api.NewClient(conf)
		if err != nil {
			t.Fatal(err)
		}
		expired, destroy := keepSession(c, "s", lockTTL)
		<-expired.Done()
		if waited := time.Since(answered); requests != 4 || waited != lockTTL {
			t.Errorf("after %d requests, it was given up %s after the last answer", requests, waited)
		}
		destroy()

		expired, destroy = keepSession(c, "s", lockTTL)
		destroy()
		select {
		case <-expired.Done():
			t.Error("a session that was destroyed on purpose counts as expired")
		default:
		}
	})
}

func TestLockIgnoresALostTerminalBelowNohup(t *testing.T) {
	t.Parallel()
	cmd, _, errOut := startLock(t, serveKV(t).addr, "exit 0", "nohup")
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
	if err == nil && !regexp.MustCompile(`(?m)^SigIgn:.*[13579bdf]$`).Match(status) { // SIGHUP is the lowest bit
		t.Errorf("it does not ignore SIGHUP:\n%s", status)
	}
	if err := errors.Join(cmd.Process.Signal(syscall.SIGHUP), cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
		t.Errorf("it ended with %v and %q", err, errOut)
	}
}

func TestUntilSignals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals := make(chan os.Signal, 2)
		released := false
		first, second, stop := untilSignals(t.Context(), signals, func() { released = true })
		defer stop()
		signals <- syscall.SIGINT
		signals <- syscall.SIGINT // the program timeout sends two
		synctest.Wait()
		if first.Err() == nil || second.Err() != nil || stopSignal(first) != syscall.SIGINT {
			t.Errorf("after a signal: %v, %v, %s", first.Err(), second.Err(), stopSignal(first))
		}
		time.Sleep(duplicateSignalWindow)
		signals <- syscall.SIGTERM
		synctest.Wait()
		time.Sleep(duplicateSignalWindow)
		synctest.Wait()
		if second.Err() == nil || !released || stopSignal(first) != syscall.SIGINT {
			t.Errorf("after another one: %v, released %t", second.Err(), released)
		}
	})
}

// A child that ignores SIGTERM is killed after childGrace. This test waits for that time.
func TestChildThatDoesNotListenIsKilled(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error)
	go func() {
		env := &cli.Environment{Stdout: os.Stdout, Stderr: os.Stderr}
		done <- child{args: []string{"/bin/sh", "-c", "trap '' TERM; echo $$ > " + fifo + "; while :; do sleep 1000; done"}}.run(ctx, env)
	}()
	b, err := os.ReadFile(fifo)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := <-done; err == nil || err.Error() != "signal: killed" {
		t.Errorf("it ended with %v", err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	isGone(t, pid)
}

// The first signal must not end the process before its child has ended.
func TestStoppedWatchEndsItsChild(t *testing.T) {
	t.Parallel()
	f := serveKV(t)
	f.put(&api.KVPair{Key: "k"})
	line, grandchild := withGrandchild(t)
	cmd := exec.CommandContext(t.Context(), os.Args[0], "watch", "-type=key", "-key=k", line)
	cmd.Env = append(os.Environ(), clitest.AsProgram+"=1", "LICTOR_HTTP_ADDR="+f.addr)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid := grandchild()
	if err := cmd.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
	isGone(t, pid)
}

func TestWatchRunsItsChildForEachChange(t *testing.T) {
	f := serveKV(t)
	f.put(&api.KVPair{Key: "k", Value: []byte("one")}) // index 2
	dir := t.TempDir()
	fifo := filepath.Join(dir, "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan clitest.Outcome)
	go func() {
		done <- clitest.RunWithInput(ctx, nil, "", map[string]string{"CONSUL_HTTP_ADDR": f.addr},
			"watch", "-type=key", "-key=k", "cat; echo $CONSUL_INDEX $LICTOR_INDEX; echo x > "+fifo+"; exit 3")
	}()
	read := func() {
		t.Helper()
		if _, err := os.ReadFile(fifo); err != nil {
			t.Fatal(err)
		}
	}
	read()
	f.put(&api.KVPair{Key: "k", Value: []byte("two")}) // index 3
	read()
	cancel()
	got := <-done
	entry := func(index int, value string) string {
		return fmt.Sprintf(`{"Key":"k","CreateIndex":0,"ModifyIndex":%d,"LockIndex":0,"Flags":0,"Value":"%s","Session":""}`, index, value) + fmt.Sprintf("\n%d %d\n", index, index)
	}
	if want := entry(2, "b25l") + entry(3, "dHdv"); got.Status != 0 || got.Out != want {
		t.Errorf("%+v, want %q", got, want)
	}
	if !strings.HasPrefix(got.ErrOut, "Error executing handler: exit status 3\n") {
		t.Errorf("errors %q", got.ErrOut)
	}
}

// fakeTransport answers requests without a network.
type fakeTransport func(*http.Request) (*http.Response, error)

func (f fakeTransport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

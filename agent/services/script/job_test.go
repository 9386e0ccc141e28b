//go:build unix

package script_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"lictor/agent/services/script"
	"lictor/test/harness/expect"
)

// jobCase is a program that starts a job in the background, and ends. The job begins its work after Run has returned.
type jobCase struct {
	name    string
	work    string // must succeed
	code    int    // the exit status of the program
	timeout bool   // the context ends as soon as the program has ended
}

func TestJobOutlivesItsProgram(t *testing.T) {
	var cases sync.WaitGroup // all cases wait for late output at once, however few cores there are
	for _, tc := range []jobCase{
		{name: "never prints or reads", work: "true"},
		{name: "prints", work: "echo late"},
		{name: "prints an error", work: "echo late >&2"},
		{name: "prints a lot", work: "head -c 20000000 /dev/zero"},
		{name: "reads more than a pipe holds", work: "test $(wc -c) -eq 2000000"},
		{name: "of a program that fails", work: "echo late", code: 2},
		{name: "timeout after a success", work: "echo late", timeout: true},
		{name: "timeout after a warning", work: "true", code: 1, timeout: true},
	} {
		cases.Go(func() { t.Run(tc.name, tc.run) })
	}
	cases.Wait()
	expect.Eventually(t, "the goroutines of the pipes end with the jobs", func() bool {
		var stacks strings.Builder
		_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1)
		return !strings.Contains(stacks.String(), "services/script.")
	})
}

func (tc jobCase) run(t *testing.T) {
	dir := t.TempDir()
	gate := filepath.Join(dir, "gate")
	if err := os.WriteFile(gate, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	command := script.Command{
		Args: sh(`cd "$DIR"; echo $$ >pid; exec 3<&0
			(while test -e gate; do sleep 0.05; done; (eval "$WORK"); echo $? >status) <&3 &
			head -c 200000 /dev/zero; echo end; exit $CODE`),
		Env:   []string{"DIR=" + dir, "WORK=" + tc.work, "CODE=" + strconv.Itoa(tc.code)},
		Stdin: strings.NewReader(strings.Repeat("x", 2000000)), MaxOutput: 4,
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var run sync.WaitGroup
	var r script.Result
	var err error
	run.Go(func() { r, err = command.Run(ctx) })
	if tc.timeout {
		pid := readNumber(t, filepath.Join(dir, "pid"))
		expect.Eventually(t, "the program is reaped", func() bool { return syscall.Kill(pid, 0) != nil })
		cancel()
	}
	run.Wait()
	if err != nil || r.Code != tc.code || r.Output != "Captured 4 of 200004 bytes\n...\nend\n" {
		t.Errorf("the result of the program: %#v, %v", r, err)
	}
	cancel() // the check or the watch is removed
	if err := os.Remove(gate); err != nil {
		t.Fatal(err)
	}
	if status := readNumber(t, filepath.Join(dir, "status")); status != 0 {
		t.Errorf("the job ended with status %d", status)
	}
}

func TestTimeoutClosesTheOutputOfAChildInAnotherGroup(t *testing.T) {
	if _, err := exec.LookPath("setsid"); err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	command := script.Command{
		Args: sh(`cd "$DIR"; setsid sh -c 'echo $$ >pid; (while test -e pid; do echo x; sleep 0.05; done); echo $? >status' 2>&- & wait`),
		Env:  []string{"DIR=" + dir},
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var run sync.WaitGroup
	var err error
	run.Go(func() { _, err = command.Run(ctx) })
	readNumber(t, filepath.Join(dir, "pid"))
	cancel()
	run.Wait()
	if status := readNumber(t, filepath.Join(dir, "status")); status != 128+int(syscall.SIGPIPE) || !errors.Is(err, context.Canceled) {
		t.Errorf("the child ended with status %d, and Run with %v", status, err)
	}
}

// The filter begins to copy when the program has been reaped.
func TestOutputThroughAFilterCounts(t *testing.T) {
	r, err := script.Command{Args: sh(`echo said | (while kill -0 $$ 2>&-; do :; done; read l; echo $l) &`), MaxOutput: 9}.Patient().Run(t.Context())
	if err != nil || r.Output != "said\n" {
		t.Errorf("%+v %v", r, err)
	}
}

// readNumber waits until the file contains a number, and returns the number.
func readNumber(t *testing.T, file string) (n int) {
	t.Helper()
	expect.Eventually(t, "a number in "+file, func() bool {
		text, err := os.ReadFile(file)
		if err == nil {
			n, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err == nil
	})
	return n
}

package operations

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// Nobody reads the agent's output. It answers all the same, its log file is complete, and
// SIGTERM ends it.
func TestStuckReaderOfTheLog(t *testing.T) {
	t.Parallel()
	a := harness.NewChecked(t).AddServer("s1")
	pipe, file := filepath.Join(a.Dir, "pipe"), filepath.Join(a.Dir, "agent.log")
	harness.Configure(t, a, harness.Keys{"bootstrap": true, "log_file": file})
	harness.Must(t, syscall.Mkfifo(pipe, 0o600))
	fd, err := syscall.Open(pipe, syscall.O_RDWR|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	harness.Must(t, err)
	defer syscall.Close(fd)
	for err == nil { // until the pipe is full
		_, err = syscall.Write(fd, []byte{0})
	}
	a.Wrap("sh", "-c", `exec "$@" >"$0" 2>&1`, pipe)
	harness.Must(t, a.Launch())
	harness.Await(t, "a write", func() error {
		_, err := a.Do(http.MethodPut, "/v1/kv/key", []byte("value"))
		return err
	})
	harness.Must(t, a.Signal(syscall.SIGHUP))
	status, err := a.Stop(syscall.SIGTERM)
	harness.Must(t, err)
	text, err := os.ReadFile(file)
	harness.Must(t, err)
	if status != 0 || !strings.Contains(string(text), "agent stopped\n") {
		t.Errorf("status %d, and the log file has\n%s", status, text)
	}
}

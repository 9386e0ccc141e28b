package logs

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
)

func TestRecordsBeginOnANewLine(t *testing.T) {
	path := filepath.Join(t.TempDir(), "records")
	if err := os.WriteFile(path, []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := OpenRecords("test", RecordOptions{FileOptions: FileOptions{Path: path}}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	r.Add([]byte("whole\n"))
	r.Close()
	if got, err := os.ReadFile(path); string(got) != "half\nwhole\n" {
		t.Errorf("%q, %v", got, err)
	}
}

// A file that is stuck holds up only those who wait for it. Each line is written or counted.
func TestStuckRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, out := io.Pipe()
		var log bytes.Buffer
		r := &Records{q: NewQueue("test", out)}
		r.q.limit, r.q.batch = 50, 20
		r.q.reportTo(hclog.New(&hclog.LoggerOptions{Output: &log}))
		line := []byte("line\n")
		if err := r.Await(t.Context(), r.Add(line)); err == nil || !strings.Contains(err.Error(), "within 5s") {
			t.Errorf("a stuck file: %v", err)
		}
		if !r.Failing() {
			t.Error("a stuck file does not count as failing")
		}
		for range 11 {
			r.Add(line)
		}
		if err := r.Await(t.Context(), r.Add(line)); err == nil {
			t.Error("a line that was dropped counts as written")
		}
		last := r.AddEvenIfFull(line)
		written := make(chan []byte)
		go func() { b, _ := io.ReadAll(disk); written <- b }()
		if err := r.Await(t.Context(), last); err != nil {
			t.Errorf("after the file works again: %v", err)
		}
		if r.Failing() {
			t.Error("a file that works again counts as failing")
		}
		r.Close()
		out.Close()
		synctest.Wait()
		if got := <-written; !bytes.Equal(got, bytes.Repeat(line, 11)) || !strings.Contains(log.String(), "lines=3") {
			t.Errorf("the file has %q, and the log %s", got, &log)
		}
	})
}

//go:build unix

package data

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/command/cli"
)

// The child starts a job in the background, and ends. Afterwards the job reads more input than a pipe holds, and prints.
func TestJobOutlivesTheChild(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"watch", "lock"} {
		t.Run(command, func(t *testing.T) {
			data, path := make([]byte, 2000000), filepath.Join(t.TempDir(), "input")
			writeErr := os.WriteFile(path, data, 0o600)
			file, openErr := os.Open(path)
			r, w, pipeErr := os.Pipe()
			if err := errors.Join(writeErr, openErr, pipeErr); err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			c := child{
				args:  []string{"/bin/sh", "-c", `exec 3<&0; (while test -e "$0"; do sleep 0.05; done; wc -c; echo done >&2) <&3 &`, path},
				stdin: file,
			}
			if command == "watch" {
				c.stdin = bytes.NewReader(data)
			}
			runErr := c.run(t.Context(), &cli.Environment{Stdout: w, Stderr: w})
			// The files are closed as at the end of the command. Then the job may begin.
			if err := errors.Join(runErr, file.Close(), w.Close(), os.Remove(path)); err != nil {
				t.Fatal(err)
			}
			if out, err := io.ReadAll(r); err != nil || strings.TrimSpace(string(out)) != "2000000\ndone" {
				t.Errorf("the job printed %q, %v", out, err)
			}
		})
	}
}

//go:build unix

package datadir

import (
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestPidFileDoesNotReplaceAPipe(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pid")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	if WritePidFile(path) == nil {
		t.Fatal("success without a reader")
	}
	reader, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if err := WritePidFile(path); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(reader); string(got) != pidLine() {
		t.Errorf("the reader got %q, %v", got, err)
	}
	RemovePidFile(path)
	if _, err := os.Lstat(path); err != nil {
		t.Error(err)
	}
}

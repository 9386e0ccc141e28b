package datadir

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

// A symlink at the path of the pid file is replaced and not followed.
func TestPidFileIsNotASymlink(t *testing.T) {
	dir := t.TempDir()
	victim, path := filepath.Join(dir, "victim"), filepath.Join(dir, "pid")
	if err := os.WriteFile(victim, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	expect.Supported(t, os.Symlink(victim, path))
	if err := WritePidFile(path); err != nil {
		t.Fatal(err)
	}
	if b, _ := os.ReadFile(victim); string(b) != "precious" {
		t.Errorf("what the symlink led to holds %q", b)
	}
	if b, _ := os.ReadFile(path); strings.TrimSpace(string(b)) != strconv.Itoa(os.Getpid()) {
		t.Errorf("the pid file holds %q", b)
	}
}

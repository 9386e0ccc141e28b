package logs

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/test/harness/expect"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, f *file, lines ...string) {
	t.Helper()
	for _, line := range lines {
		_, err := f.Write([]byte(line))
		check(t, err)
	}
}

func content(path string) string {
	b, _ := os.ReadFile(path) // a missing file has none
	return string(b)
}

// Files that Consul has rotated count as the agent's own, and those of other programs do not.
func TestFileRotates(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "[log]")
	check(t, os.Mkdir(dir, 0o700))
	stays := map[string]bool{"consul-1500000000000000000.log": false, "consul-2.log": true, "consul-20260131.log": true}
	for name := range stays {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte("old"), 0o600))
	}
	f := newFile(FileOptions{Path: dir + "/", Bytes: 10, MaxFiles: 2}, "consul", hclog.NewNullLogger())
	defer f.Close()
	write(t, f, "one-one\n", "two-two\n", "three-3\n", "four-44\n", "five-55\n")
	if got := content(filepath.Join(dir, "consul.log")); got != "five-55\n" {
		t.Errorf("the open file holds %q", got)
	}
	for name, want := range stays {
		if got := content(filepath.Join(dir, name)) != ""; got != want {
			t.Errorf("%s is there: %v", name, got)
		}
	}
	if all, _ := os.ReadDir(dir); len(all) != 5 {
		t.Errorf("want 2 rotated files, 2 of others and the open one: %v", all)
	}
}

func TestFileKeepsTheNameThatAFolderHas(t *testing.T) {
	for want, folders := range map[string][][]string{
		"lictor.log": {nil, {"consul-template.log"}, {"consul.log", "lictor.log"}},
		"consul.log": {{"consul.log"}, {"consul-1500000000000000000.log"}},
	} {
		for _, files := range folders {
			dir := t.TempDir()
			for _, name := range files {
				check(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
			}
			f := newFile(FileOptions{Path: dir + "/"}, "lictor", hclog.NewNullLogger())
			write(t, f, "line\n")
			f.Close()
			if content(filepath.Join(dir, want)) != "line\n" {
				t.Errorf("beside %q, the line is not in %s", files, want)
			}
		}
	}
}

func TestFileFollowsLogrotate(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("an open file cannot be renamed")
	}
	for name, rotate := range map[string]func(path string) error{
		"nocreate":     func(p string) error { return os.Rename(p, p+".1") },
		"create":       func(p string) error { return errors.Join(os.Rename(p, p+".1"), os.WriteFile(p, nil, 0o600)) },
		"copytruncate": func(p string) error { return os.Truncate(p, 0) },
		"removed":      os.Remove,
	} {
		path := filepath.Join(t.TempDir(), "agent.log")
		f := newFile(FileOptions{Path: path, Bytes: 10}, "lictor", hclog.NewNullLogger())
		write(t, f, "before\n")
		check(t, rotate(path))
		write(t, f, "one\n", "two\n")
		check(t, f.Close())
		if got := content(path); got != "one\ntwo\n" {
			t.Errorf("%s: the file holds %q", name, got)
		}
	}
}

// The folder cannot be created, and appears after the start, and the file gets all lines and the reason of a failed start.
func TestFileThatComesLater(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	check(t, os.WriteFile(dir, nil, 0o600))
	l := open(t, Options{Output: &reader{}, File: FileOptions{Path: dir + "/"}})
	l.Info("early")
	l.queues[0].Flush()
	check(t, os.Remove(dir))
	check(t, os.Mkdir(dir, 0o700))
	l.CloseFailed(errors.New("boom"))
	if got := content(filepath.Join(dir, "lictor.log")); !strings.Contains(got, "early") || !strings.Contains(got, "could not start: error=boom") {
		t.Errorf("the file holds %q", got)
	}
}

func TestFileIsNotASymlink(t *testing.T) {
	dir := t.TempDir()
	victim, path := filepath.Join(dir, "victim"), filepath.Join(dir, "agent.log")
	expect.Supported(t, os.Symlink(victim, path))
	if _, err := newFile(FileOptions{Path: path}, "lictor", hclog.NewNullLogger()).Write(nil); err == nil || !strings.Contains(err.Error(), "symlink") {
		t.Errorf("a symlink was opened: %v", err)
	}
	if _, err := os.Stat(victim); err == nil {
		t.Error("the target of the symlink was created")
	}
}

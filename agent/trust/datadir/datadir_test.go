package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/test/harness/expect"
)

func TestDataDirIsForOneAgent(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	synctest.Test(t, func(t *testing.T) {
		first, err := open(dir, lockFile)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := open(dir, lockFile); err == nil || !strings.Contains(err.Error(), dir) {
			t.Errorf("a second agent: %v", err)
		}
		// open waits for an agent that is about to end.
		time.AfterFunc(time.Second, func() { first.Close() })
		second, err := open(dir, lockFile)
		if err != nil {
			t.Fatalf("after the first has ended: %v", err)
		}
		second.Close()
	})
}

func TestDataDirFollowsNoDanglingSymlink(t *testing.T) {
	for _, name := range []string{
		lockName, "node-id", "server_metadata.json", "authority", "authority/ca-key.pem", "checks", "checks/state", "services", "services/x",
		"serf", "serf/local.encrypted", "raft", "raft/wal", "raft/wal/wal-meta.db", "raft/snapshots", "raft/peers.json",
	} {
		dir, elsewhere := t.TempDir(), filepath.Join(t.TempDir(), "elsewhere")
		link := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(link), 0o700); err != nil {
			t.Fatal(err)
		}
		expect.Supported(t, os.Symlink(elsewhere, link))
		if _, err := open(dir, lockFile); err == nil || !strings.Contains(err.Error(), link) {
			t.Errorf("%s is a symlink: %v", name, err)
		}
		if _, err := os.Lstat(elsewhere); err == nil {
			t.Errorf("%s: made what the symlink names", name)
		}
	}
	// The directory itself may be a symlink, because the operator chose its path.
	link := filepath.Join(t.TempDir(), "data")
	if err := os.Symlink(t.TempDir(), link); err != nil {
		t.Fatal(err)
	}
	f, err := open(link, lockFile)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
}

// Root would leave files in Consul's data that Consul's user cannot read.
func TestDataOfConsulKeepsItsUser(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("there are no user IDs")
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "serf", "local.snapshot")
	if err := errors.Join(os.Mkdir(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	owner := os.Geteuid()
	if owner == 0 {
		owner = 4711
		if err := os.Chown(file, owner, -1); err != nil {
			t.Fatal(err)
		}
	}
	if err := checkOwner(dir, 0); err == nil || !strings.Contains(err.Error(), "sudo -u ") || !strings.Contains(err.Error(), "--user "+strconv.Itoa(owner)) {
		t.Errorf("as root: %v", err)
	}
	if err := checkOwner(dir, owner); err != nil {
		t.Errorf("as its owner: %v", err)
	}
	if err := checkOwner(t.TempDir(), 0); err != nil {
		t.Errorf("an empty folder: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, lockName), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkOwner(dir, 0); err != nil {
		t.Errorf("a folder in which Lictor has run: %v", err)
	}
}

// An agent starts on a file system without locks, like Consul does.
func TestDataDirWithoutLocks(t *testing.T) {
	f, err := open(t.TempDir(), func(*os.File) error { return errNoLocks })
	if !errors.Is(err, errNoLocks) || f == nil {
		t.Fatalf("%v, %v", f, err)
	}
	f.Close()
}

package container

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestOnlyAgentDataChangesItsOwner(t *testing.T) {
	t.Chdir(t.TempDir())
	u := images["docker-entrypoint.sh"].user
	if err := u.receive("missing"); err != nil {
		t.Skipf("this user cannot give files away: %v", err)
	}
	if err := errors.Join(
		os.MkdirAll("data/raft/wal", 0o700), os.WriteFile("data/node-id", nil, 0o600), os.Symlink("../project/src", "data/link"),
		os.MkdirAll("project/src/sub", 0o700),
		u.receive("data"), u.receive("project"),
	); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"missing": true, "data": true, "data/node-id": true, "data/raft/wal": true, "project": true,
		"project/src": false, "project/src/sub": false,
	} {
		var info syscall.Stat_t
		if err := syscall.Stat(name, &info); err != nil || (int(info.Uid) == u.uid) != want {
			t.Errorf("%s belongs to the user %d (%v)", name, info.Uid, err)
		}
	}
}

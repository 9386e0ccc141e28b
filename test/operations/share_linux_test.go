package operations

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// mountShare makes dir a file system that refuses chmod and chown, and shows fixed permissions, like an SMB share.
func mountShare(t *testing.T, dir, permissions string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root may mount a share")
	}
	harness.Must(t, os.MkdirAll(dir, 0o700))
	mount := exec.Command("bindfs", "--chmod-deny", "--chown-deny", "--chgrp-deny", "--perms="+permissions, dir, dir)
	if out, err := mount.CombinedOutput(); err != nil {
		t.Skipf("this test needs bindfs and FUSE: %s%v", out, err)
	}
	t.Cleanup(func() { harness.Must(t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
}

// The agent and the commands work on a share, and warn only if other users can read their secrets there.
func TestShareWithoutModes(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	for permissions, exposed := range map[string]bool{"0700": false, "0755": true} {
		t.Run(permissions, func(t *testing.T) {
			c := harness.NewChecked(t)
			a := c.AddServer("s1")
			share := a.DataDir()
			mountShare(t, share, permissions)
			harness.Configure(t, a, harness.Keys{
				"bootstrap_expect": 1, "encrypt": harness.GossipKey, "pid_file": filepath.Join(share, "pid"),
				"addresses": harness.Keys{"http": a.IP + " unix://" + filepath.Join(share, "http.sock")},
				"audit": harness.Keys{"enabled": true, "sink": harness.Keys{"file": harness.Keys{
					"type": "file", "path": filepath.Join(share, "audit.json"), "mode": "0640",
				}}},
			})
			harness.Must(t, c.StartAll())
			harness.AwaitLeader(t, a)
			for command, writesSecrets := range map[string]bool{
				"keyring -install " + harness.OtherGossipKey: false,
				"services register -name=web":                false,
				"tls ca create":                              true,
				"snapshot save backup":                       true,
			} {
				r, err := a.CLI(share, strings.Fields(command)...)
				harness.Must(t, err)
				if r.Code != 0 || strings.Contains(r.Stderr, "Other users") != (exposed && writesSecrets) {
					t.Errorf("%s: %+v", command, r)
				}
			}
			harness.Must(t, a.Restart())
			_, err := os.Stat(filepath.Join(share, "pid"))
			harness.Must(t, err)
			if warned := strings.Contains(a.Log().String(), "keys and tokens in data_dir"); warned != exposed {
				t.Errorf("the agent has warned: %t", warned)
			}
		})
	}
}

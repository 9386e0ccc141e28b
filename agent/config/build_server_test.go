package config

import (
	"strings"
	"testing"
)

func TestSettingsOfBoltDB(t *testing.T) {
	for _, tc := range []struct {
		file, text   string
		noSync, keep bool
	}{
		{"a.hcl", ``, false, false},
		{"a.hcl", `raft_logstore { boltdb { no_freelist_sync = true } }`, true, false},
		{"a.hcl", `raft_boltdb { NoFreelistSync = true }`, true, false},
		{"a.hcl", `raft_boltdb = { nofreelistsync = true }`, true, false},
		{"a.hcl", `raft_boltdb { NoFreelistSync = false }`, false, false},
		{"a.hcl", `raft_boltdb { NoFreelistSync = true } raft_logstore { boltdb { no_freelist_sync = false } }`, false, false},
		{"a.hcl", `raft_boltdb { NoFreelistSync = true } raft_logstore { backend = "boltdb" }`, true, true},
		{"a.hcl", `raft_logstore { backend = "wal" }`, false, false},
		{"a.hcl", `raft_logstore { backend = "default" }`, false, false},
		{"a.json", `{"raft_boltdb": {"NoFreelistSync": true}}`, true, false},
		{"a.json", `{"raft_logstore": {"backend": "boltdb", "boltdb": {"no_freelist_sync": true}}}`, true, true},
	} {
		c, err := loadText(t, tc.file, tc.text+"\n# a comment", "-server")
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		if r := c.Server.Raft; r.NoFreelistSync != tc.noSync || r.KeepBoltDB != tc.keep {
			t.Errorf("%s: NoFreelistSync is %t, and KeepBoltDB %t", tc.text, r.NoFreelistSync, r.KeepBoltDB)
		}
		if said := strings.Join(c.Warnings, "\n"); strings.Contains(said, "no effect") {
			t.Errorf("%s: %s", tc.text, said)
		}
	}
}

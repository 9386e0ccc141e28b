package trust

import (
	"os"
	"path/filepath"
	"testing"

	"lictor/agent/trust/enroll"
)

func TestOnlyAFirstServerNeedsNoRetryJoin(t *testing.T) {
	missing, present := filepath.Join(t.TempDir(), "missing"), filepath.Join(t.TempDir(), "present")
	if err := os.WriteFile(present, []byte("token"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, server := range []bool{false, true} {
		for _, tokenFile := range []string{"", missing, present} { // "" is a token from a flag
			cfg := &EnrollSettings{Settings: Settings{Self: enroll.Agent{Server: server}}, HasJoinToken: true, JoinTokenFile: tokenFile}
			waitsFor, err := CheckEnroll(cfg, "lictor init")
			if mayWait := server && tokenFile == missing; mayWait != (err == nil) || mayWait != (waitsFor != "") {
				t.Errorf("server %t, token in %q: it waits for %q, with the error %v", server, tokenFile, waitsFor, err)
			}
		}
	}
}

package test

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lictor/test/harness/datadirs"
)

// A test with an archived data directory has the same result on each day.
func TestArchivedServersHaveJustStopped(t *testing.T) {
	glob := func(pattern string) []string {
		found, err := filepath.Glob(pattern)
		if len(found) == 0 {
			t.Fatalf("nothing matches %s: %v", pattern, err)
		}
		return found
	}
	begin := time.Now().Unix()
	for _, archive := range append(glob("testdata/*/*.tar.gz"), glob("*/testdata/*/*.tar.gz")...) {
		for _, raft := range glob(filepath.Join(datadirs.Unpack(t, archive), "*", "raft")) {
			var metadata struct {
				LastSeen int64 `json:"last_seen_unix"`
			}
			text, err := os.ReadFile(filepath.Join(filepath.Dir(raft), "server_metadata.json"))
			if errors.Is(err, fs.ErrNotExist) && strings.Contains(archive, "1.14") {
				continue // that release of Consul does not write the file
			}
			if err != nil || json.Unmarshal(text, &metadata) != nil || metadata.LastSeen < begin {
				t.Errorf("%s has the metadata %s at the time %d: %v", archive, text, begin, err)
			}
		}
	}
}

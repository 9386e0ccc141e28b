// Package datadirs unpacks the archived data directories of Consul and of earlier builds of Lictor.
package datadirs

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Unpack unpacks NAME.tar.gz into a temporary folder, and returns the path of its folder NAME. Each server in it looks as if it had
// just stopped. With the date of the archive, server_rejoin_age_max would keep it from starting a week later.
func Unpack(t testing.TB, archive string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", archive, err, out)
	}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "server_metadata.json" {
			return err
		}
		return refreshLastSeen(path)
	})
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, strings.TrimSuffix(filepath.Base(archive), ".tar.gz"))
}

// refreshLastSeen keeps the other fields of the file, which say whether Consul or Lictor wrote it.
func refreshLastSeen(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var fields map[string]any
	if err := json.Unmarshal(text, &fields); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	fields["last_seen_unix"] = time.Now().Unix()
	if text, err = json.Marshal(fields); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}

package upgrade

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/datadirs"
)

// Every release must open what any release has stored (see docs/development/formats.md).
//
// An archive in testdata/formats is the data_dir of a single server, with its responses. Half of the data is in a snapshot, and half in the
// log. An archive in testdata/releases is a whole encrypted cluster: see TestRecordRelease. Its name begins with the date of its commit.
// Two of them have a history of their own:
//
//   - forks: one of two servers was evicted, so the clients stored a fork, which is a statement that no majority has signed.
//   - revoked: a client was revoked and not evicted, before there was a roster.
func TestStoredFormatsOpen(t *testing.T) {
	t.Parallel()
	for _, archive := range archivesIn(t, "formats", 2) {
		t.Run(archiveName(archive), func(t *testing.T) {
			t.Parallel()
			openServer(t, archive)
		})
	}
	t.Run("releases", func(t *testing.T) {
		t.Parallel()
		clocks, archives := harness.WrongClocks(t), archivesIn(t, "releases", 9)
		for i, archive := range archives {
			t.Run(archiveName(archive), func(t *testing.T) {
				if isOldestOrNewest := i == 0 || i == len(archives)-1; !isOldestOrNewest {
					harness.Long(t)
				}
				t.Parallel()
				openCluster(t, archive, clocks)
			})
		}
	})
}

func archivesIn(t *testing.T, folder string, atLeast int) []string {
	t.Helper()
	archives, err := filepath.Glob(filepath.Join("testdata", folder, "*.tar.gz"))
	if len(archives) < atLeast {
		t.Fatalf("testdata/%s has %d archives, want at least %d (error: %v)", folder, len(archives), atLeast, err)
	}
	return archives
}

func openServer(t *testing.T, archive string) {
	dir, c := datadirs.Unpack(t, archive), harness.NewChecked(t)
	c.Logs.Before = archiveName(archive) == "format-1"
	s := takeOver(c, "old", filepath.Join(dir, "data"), 1)
	harness.Must(t, s.Start())
	harness.Await(t, "a write", func() error { _, err := s.Do("PUT", "/v1/kv/new", []byte("v")); return err })
	_, err := s.Do("DELETE", "/v1/kv/new", nil)
	harness.Must(t, err)
	b, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	harness.Must(t, err)
	var expected map[string]any
	harness.Must(t, json.Unmarshal(b, &expected))
	for path, want := range expected {
		var got any
		harness.Must(t, s.GetJSON(path, &got))
		if !reflect.DeepEqual(withoutNewFields(got), want) {
			t.Errorf("%s is\n%v, and the old server said\n%v", path, got, want)
		}
	}
}

// withoutNewFields removes from an answer the empty fields that the old servers did not have.
func withoutNewFields(answer any) any {
	list, _ := answer.([]any)
	for _, item := range list {
		if object, ok := item.(map[string]any); ok && object["ServicePorts"] == nil {
			delete(object, "ServicePorts")
		}
	}
	return answer
}

package upgrade

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/datadirs"
)

// Each archive in testdata/formats is the data_dir of a server of one stored format (see docs/development/formats.md), with what its
// API answered before it stopped. Half of the data is in a snapshot, and half in the log. Every release must open them all.
func TestStoredFormatsOpen(t *testing.T) {
	t.Parallel()
	archives, err := filepath.Glob("testdata/formats/*.tar.gz")
	harness.Must(t, err)
	if len(archives) != 2 {
		t.Fatalf("there are %d archives", len(archives))
	}
	for _, archive := range archives {
		name := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, c := datadirs.Unpack(t, archive), harness.NewChecked(t)
			c.Logs.Before = name == "format-1"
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
		})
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

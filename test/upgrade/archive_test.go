package upgrade

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/datadirs"
)

// An archive of a cluster contains the data_dir of each agent under the agent's name, and these files.
const (
	manifestFile = "cluster.json"
	snapshotFile = "saved.snap" // from GET /v1/snapshot
)

// manifest describes an archived cluster. The archives are never recorded again, so fields can only be added.
type manifest struct {
	Stopped   time.Time
	Agents    []archivedAgent // the first is a server, and the last is a client
	Token     string          // the management token, if access control is on
	JoinToken string          // for a client, and unused
	Trust     fingerprints
}

type archivedAgent struct {
	Name, IP  string
	Server    bool
	Evicted   bool
	Config    json.RawMessage
	Responses responses // those of the first server also describe the snapshot
}

// responses are the bodies of an agent's responses to GET requests, by path.
type responses map[string]any

// compare returns an error unless an agent gives these responses. parameter is added to each request, unless it is empty.
func (r responses) compare(a *harness.Agent, parameter string) error {
	var errs []error
	for path, want := range r {
		if strings.Contains(path, "?") {
			path += "&"
		} else {
			path += "?"
		}
		var got any
		if err := a.GetJSON(path+parameter, &got); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		errs = append(errs, contains(path, got, want))
	}
	return errors.Join(errs...)
}

// contains returns the differences between two JSON values. Objects in got may have additional fields.
func contains(where string, got, want any) error {
	var errs []error
	switch want := want.(type) {
	case map[string]any:
		if got, ok := got.(map[string]any); ok {
			for field := range want {
				errs = append(errs, contains(where+"."+field, got[field], want[field]))
			}
			return errors.Join(errs...)
		}
	case []any:
		if got, ok := got.([]any); ok && len(got) == len(want) {
			for i := range want {
				errs = append(errs, contains(fmt.Sprintf("%s[%d]", where, i), got[i], want[i]))
			}
			return errors.Join(errs...)
		}
	default:
		if got == want {
			return nil
		}
	}
	return fmt.Errorf("%s is %v, and was %v", where, got, want)
}

// pack writes the archive of a cluster whose agents have stopped.
func pack(t *testing.T, archive string, c *harness.Cluster, m manifest, snapshot []byte) {
	t.Helper()
	name := archiveName(archive)
	dir := filepath.Join(t.TempDir(), name)
	harness.Must(t, os.Mkdir(dir, 0o700))
	for _, a := range c.Agents() {
		harness.Must(t, os.Rename(a.DataDir(), filepath.Join(dir, a.Name)))
	}
	segments, err := filepath.Glob(filepath.Join(dir, "*", "raft", "wal", "*.wal"))
	harness.Must(t, err)
	for _, segment := range segments {
		makeSparse(t, segment)
	}
	text, err := json.MarshalIndent(m, "", "  ")
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(filepath.Join(dir, manifestFile), text, 0o600))
	harness.Must(t, os.WriteFile(filepath.Join(dir, snapshotFile), snapshot, 0o600))
	if out, err := exec.Command("tar", "--sparse", "-czf", archive, "-C", filepath.Dir(dir), name).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v: %s", err, out)
	}
}

// makeSparse replaces the zeros at the end of a file by a hole. A segment of the log has 64 MB of them.
func makeSparse(t *testing.T, file string) {
	t.Helper()
	content, err := os.ReadFile(file)
	harness.Must(t, err)
	harness.Must(t, os.Truncate(file, int64(len(bytes.TrimRight(content, "\x00")))))
	harness.Must(t, os.Truncate(file, int64(len(content))))
}

// unpack returns the folder of an archive's files, and its manifest with the responses that this program must give.
func unpack(t *testing.T, archive string) (dir string, m manifest) {
	t.Helper()
	dir = datadirs.Unpack(t, archive)
	text, err := os.ReadFile(filepath.Join(dir, manifestFile))
	harness.Must(t, err)
	harness.Must(t, json.Unmarshal(text, &m))
	tokens, _ := m.Agents[0].Responses["/v1/acl/tokens"].([]any)
	for _, token := range tokens {
		expectTokenOfToday(token.(map[string]any))
	}
	for _, a := range m.Agents[1:] { // these responses are about a client's services, which it registers again
		forget(map[string]any(a.Responses), "ModifyIndex", "consul-version")
	}
	return dir, m
}

// forget deletes some fields from all objects in a JSON value.
func forget(value any, fields ...string) {
	switch value := value.(type) {
	case map[string]any:
		for field, inner := range value {
			if slices.Contains(fields, field) {
				delete(value, field)
			}
			forget(inner, fields...)
		}
	case []any:
		for _, inner := range value {
			forget(inner, fields...)
		}
	}
}

// expectTokenOfToday applies the intended changes to a stored token.
func expectTokenOfToday(token map[string]any) {
	forget(token, "LastUsed", "UsesKnownSince") // a restore begins a new record of uses
	// No archived auth method has a MaxTokenTTL, so this is an idle expiry, which the leader removes.
	if token["AuthMethod"] != nil && token["ExpirationTime"] != nil {
		token["ExpirationTime"] = nil
		delete(token, "ModifyIndex")
	}
}

func archiveName(archive string) string { return strings.TrimSuffix(filepath.Base(archive), ".tar.gz") }

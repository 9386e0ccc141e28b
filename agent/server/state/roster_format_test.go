package state_test

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"

	"lictor/agent/server/state"
)

// Clusters have stored notes like those in testdata/roster.json. Add new fields to that file, but do not change the existing ones.
func TestStoredRosterLosesNoField(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("testdata/roster.json")
	must(t, err)
	var notes map[string]json.RawMessage
	must(t, json.Unmarshal(text, &notes))
	s := newStore(t)
	for key, value := range notes {
		must(t, write(t, s, func(w *state.Write) error { return w.ChangeMetadata(1, state.MetadataChange{Key: key, Value: value}) }))
	}

	invitations := slices.Collect(s.Invitations())
	if len(invitations) != 1 {
		t.Fatalf("got %d invitations, want 1", len(invitations))
	}
	_, newest := s.NewestStatement(nil)
	got := jsonValuesByPath(t, map[string]any{
		"lictor/roster/member/a1":             s.RosterRow("a1"),
		"lictor/roster/member/invited/laptop": invitations[0],
		"lictor/roster/found-node/db":         s.FoundNode("Db"),
		"lictor/roster/former-ca/ca0":         s.FormerCAs()[0],
		"lictor/roster/exposed-ca":            s.ExposedCA(),
		"lictor/roster/services/web-1":        s.RevokedServices("Web-1"),
		"lictor/acl/origin":                   s.ACLOrigin(),
		"lictor/backups/status":               s.Backups(),
		"lictor/roster/age":                   s.RosterAge(),
		"lictor/roster/statement/12":          s.Statement(nil, 12),
		"lictor/roster/newest":                newest,
		"lictor/roster/min-number":            s.MinStatementNumber(),
		"lictor/roster/stranded/web":          s.DivergedMember("WEB"),
		"lictor/roster/evictions":             s.Evictions(nil),
		"lictor/roster/evicted/db":            s.FinishedEviction("DB"),
		"lictor/roster/restored-nodes":        s.EvictedNodes(),
		"lictor/roster/datacenter/dc2":        s.RemoteTrust("dc2"),
	})
	for path, want := range jsonValuesByPath(t, notes) {
		if got[path] != want {
			t.Errorf("%s: got %v, want %v", path, got[path], want)
		}
	}
}

// jsonValuesByPath returns each string, number and boolean in the JSON encoding of v.
func jsonValuesByPath(t *testing.T, v any) map[string]any {
	t.Helper()
	text, err := json.Marshal(v)
	must(t, err)
	var root any
	must(t, json.Unmarshal(text, &root))
	values := map[string]any{}
	var walk func(path string, node any)
	walk = func(path string, node any) {
		switch node := node.(type) {
		case map[string]any:
			for name, child := range node {
				walk(path+"."+name, child)
			}
		case []any:
			for i, child := range node {
				walk(fmt.Sprintf("%s[%d]", path, i), child)
			}
		default:
			values[path] = node
		}
	}
	walk("", root)
	return values
}

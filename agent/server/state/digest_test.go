package state_test

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// digestSamples returns a new object for each table. The service, the check and the session are on the node of digestBase.
func digestSamples() map[string]any {
	at := time.Unix(1e9, 0)
	return map[string]any{
		"index":             &state.ScopeIndex{Name: state.ACLBootstrapScope, Index: 7},
		"nodes":             &wire.Node{Node: "other"},
		"services":          &state.Instance{Node: "n", Service: &wire.NodeService{ID: "other", Service: "web"}},
		"checks":            &wire.HealthCheck{Node: "n", CheckID: "c"},
		"kvs":               &wire.DirEntry{Key: "k"},
		"tombstones":        &state.Tombstone{Name: "k", Index: 7},
		"sessions":          &wire.Session{ID: "s", Node: "n"},
		"coordinates":       &state.NodeCoordinate{Coordinate: &wire.Coordinate{Node: "n", Coord: &coordinate.Coordinate{}}},
		"autopilot":         &wire.AutopilotConfig{MinQuorum: 3},
		"prepared-queries":  &wire.PreparedQuery{ID: "q", Token: "base secret"},
		"ca-roots":          &wire.CARoot{ID: "ca"},
		"join-tokens":       &wire.JoinToken{ID: "j", Hash: []byte("h")},
		"revocations":       &wire.Revocation{Node: "r"},
		"secure-plan":       &wire.SecurePlan{Issuer: "i"},
		"areas":             &wire.Area{ID: "a", PeerDatacenter: "dc2"},
		"acl-tokens":        &wire.ACLToken{AccessorID: "t", SecretID: "secret"},
		"acl-policies":      &wire.ACLPolicy{ID: "p", Name: "p"},
		"acl-roles":         &wire.ACLRole{ID: "r", Name: "r"},
		"acl-auth-methods":  &wire.ACLAuthMethod{Name: "m"},
		"acl-binding-rules": &wire.ACLBindingRule{ID: "b"},
		"acl-token-uses":    &state.ACLTokenUse{AccessorID: "t", Time: at},
		"consul-objects":    state.NewMetadata("key", "value", wire.RaftIndex{}),
	}
}

// digestBase has what the samples refer to, also after a change by alter.
func digestBase() []any {
	return []any{
		&wire.Node{Node: "n"}, &wire.Node{Node: "nx"}, &state.Instance{Node: "n", Service: &wire.NodeService{ID: "x", Service: "web"}},
		&wire.ACLToken{AccessorID: "x", SecretID: "base secret x"}, &wire.ACLToken{AccessorID: "base", SecretID: "base secret"},
	}
}

// notCompared has the fields that do not count for the digest of a table. digest.go gives the reasons.
var notCompared = map[string]string{
	"nodes":          "Locality Partition RaftIndex",
	"services":       "Service.Locality Service.SocketPath Service.RaftIndex",
	"checks":         "Type Interval Timeout ExposedPort Since ServiceName ServiceTags RaftIndex",
	"coordinates":    "Index",
	"acl-tokens":     "Policies.Name Roles.Name",
	"acl-roles":      "Policies.Name",
	"ca-roots":       "RaftIndex",
	"join-tokens":    "RaftIndex",
	"revocations":    "RaftIndex Known Keys",
	"secure-plan":    "RaftIndex Keys.Local",
	"areas":          "RaftIndex",
	"acl-token-uses": "RaftIndex",
	"consul-objects": "RaftIndex",
}

func digestsOf(t testing.TB, objects ...any) map[string][]byte {
	t.Helper()
	s := state.New()
	r := s.Restore()
	for _, obj := range append(digestBase(), objects...) {
		must(t, r.Put(obj))
	}
	must(t, r.Commit())
	digests, err := s.Snapshot().Digests(t.Context())
	must(t, err)
	return digests
}

// fieldPaths returns the paths of all plain values in a type.
func fieldPaths(t reflect.Type) (paths [][]string) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t == reflect.TypeFor[time.Time]() {
		return [][]string{nil}
	}
	for field := range t.Fields() {
		for _, rest := range fieldPaths(field.Type) {
			paths = append(paths, append([]string{field.Name}, rest...))
		}
	}
	return paths
}

// reach returns the value at a path. It makes the pointers and the elements of lists on the way.
func reach(v reflect.Value, path []string) reflect.Value {
	switch {
	case v.Kind() == reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		return reach(v.Elem(), path)
	case v.Kind() == reflect.Slice:
		if v.Len() == 0 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		}
		return reach(v.Index(0), path)
	case len(path) == 0:
		return v
	}
	return reach(v.FieldByName(path[0]), path[1:])
}

// alter gives v another value.
func alter(v reflect.Value) {
	switch {
	case v.Kind() == reflect.String:
		v.SetString(v.String() + "x")
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	case v.CanFloat():
		v.SetFloat(v.Float() + 1)
	case v.Kind() == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
	case v.Kind() == reflect.Interface:
		v.Set(reflect.ValueOf(map[string]any{"Value": "another"}))
	default:
		v.Set(reflect.ValueOf(v.Interface().(time.Time).Add(time.Nanosecond)))
	}
}

// In every table of the schema, a missing object changes the digest, and so does another value in any field.
func TestDigestsShowEveryDifference(t *testing.T) {
	t.Parallel()
	without, cases := digestsOf(t), 0
	for _, table := range state.TableNames() {
		sample := digestSamples()[table]
		if sample == nil {
			t.Errorf("%s: the table needs a row in digestSamples", table)
			continue
		}
		for name, digest := range digestsOf(t, sample) {
			if differs := !bytes.Equal(digest, without[name]); differs != (name == table) {
				t.Errorf("one more object in %s: the digest of %s differs: %v", table, name, differs)
			}
		}
		for _, path := range fieldPaths(reflect.TypeOf(sample)) {
			before, after := digestSamples()[table], digestSamples()[table]
			reach(reflect.ValueOf(before), path)
			alter(reach(reflect.ValueOf(after), path))
			field := strings.Join(path, ".")
			ignored := slices.ContainsFunc(strings.Fields(notCompared[table]), func(name string) bool {
				return strings.HasPrefix(field+".", name+".")
			})
			if same := bytes.Equal(digestsOf(t, before)[table], digestsOf(t, after)[table]); same != ignored {
				t.Errorf("%s with another %s: the digest is the same: %v", table, field, same)
			}
			cases++
		}
	}
	t.Logf("%d tables, %d fields", len(without), cases)
}

// The log, a snapshot and the JSON of metadata give the same value in different forms.
func TestDigestsOfValuesInOtherForms(t *testing.T) {
	t.Parallel()
	at := time.Unix(1e9, 5)
	for _, c := range []struct {
		a, b any
		same bool
	}{
		{int64(3), uint64(3), true},
		{"text", []byte("text"), true},
		{[]string{"a"}, []any{"a"}, true},
		{[]any(nil), []any{}, true},
		{map[string]any{}, nil, true},
		{at.UTC(), at.In(time.FixedZone("", 3600)), true},
		{int64(-3), uint64(3), false},
		{"3", 3, false},
		{[]string{"a", "b"}, []string{"b", "a"}, false},
		{[]string{"ab", ""}, []string{"a", "b"}, false},
		{[]string{""}, []string{}, false},
		{map[string]any{"a": ""}, map[string]any{"": "a"}, false},
	} {
		digest := func(v any) []byte {
			return digestsOf(t, &wire.ACLAuthMethod{Name: "m", Config: map[string]any{"a": 1, "b": v, "c": 2}})["acl-auth-methods"]
		}
		if same := bytes.Equal(digest(c.a), digest(c.b)); same != c.same {
			t.Errorf("%#v and %#v have the same digest: %v", c.a, c.b, same)
		}
	}
}

func BenchmarkDigestsOf100000Keys(b *testing.B) {
	s := state.New()
	r := s.Restore()
	for i := range 100_000 {
		must(b, r.Put(&wire.DirEntry{Key: fmt.Sprint("service/config/", i), Value: make([]byte, 256)}))
	}
	must(b, r.Commit())
	for b.Loop() {
		_, err := s.Snapshot().Digests(b.Context())
		must(b, err)
	}
}

// An updated legacy token has a hash if a server has applied its log entry, and none if the server has it from Consul's snapshot.
func TestAMissingTokenHashIsNoDifference(t *testing.T) {
	t.Parallel()
	token := wire.ACLToken{AccessorID: "a", SecretID: "s", Type: "client", Rules: `key "" { policy = "read" }`}
	var digests []map[string][]byte
	for _, hash := range [][]byte{nil, acl.HashToken(&token)} {
		s, stored := state.New(), token
		stored.Hash = hash
		r := s.Restore()
		if err := errors.Join(r.Put(&stored), r.Commit()); err != nil {
			t.Fatal(err)
		}
		d, err := s.Snapshot().Digests(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		digests = append(digests, d)
	}
	if !reflect.DeepEqual(digests[0], digests[1]) {
		t.Error("the digests differ")
	}
}

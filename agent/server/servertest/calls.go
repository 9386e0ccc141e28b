package servertest

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// AnswerTo calls a method that must succeed.
func AnswerTo[Reply any](t testing.TB, e *server.Methods, method string, args any) Reply {
	t.Helper()
	var reply Reply
	if err := e.Call(Context(t), method, args, &reply); err != nil {
		t.Fatalf("%s: %v", method, err)
	}
	return reply
}

// Context returns a context that ends with the test.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour) // so long because some tests have fake time
	t.Cleanup(cancel)
	return ctx
}

// Set writes a key of the key-value store.
func Set(t testing.TB, e *server.Methods, key, value string) {
	t.Helper()
	AnswerTo[bool](t, e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte(value)}})
}

// Get reads a key of the key-value store.
func Get(t testing.TB, e *server.Methods, req wire.KeyRequest) wire.IndexedDirEntries {
	t.Helper()
	return AnswerTo[wire.IndexedDirEntries](t, e, "KVS.Get", &req)
}

// Register registers a node with a service and a check for it. If service is "", it registers only the node.
func Register(t testing.TB, e *server.Methods, nodeName, service string, tags ...string) {
	t.Helper()
	req := &wire.RegisterRequest{Node: nodeName, Address: "10.0.0.9", NodeMeta: map[string]string{"rack": nodeName}}
	if service != "" {
		req.Service = &wire.NodeService{Service: service, Tags: tags, Port: 80, Meta: map[string]string{"v": "1"}}
		req.Checks = []*wire.HealthCheck{{CheckID: "c-" + service, Name: "c", Status: wire.HealthPassing, ServiceID: service}}
	}
	AnswerTo[wire.Empty](t, e, "Catalog.Register", req)
}

// Place gives each node a coordinate at this distance from the origin, in seconds.
func Place(t testing.TB, r *FakeRaft, distances map[string]float64) {
	t.Helper()
	var updates []*wire.Coordinate
	for name, seconds := range distances {
		c := coordinate.NewCoordinate(coordinate.DefaultConfig())
		c.Vec[0] = seconds
		updates = append(updates, &wire.Coordinate{Node: name, Coord: c})
	}
	if _, err := r.Apply(context.Background(), fsm.CoordinateBatch, updates); err != nil {
		t.Fatal(err)
	}
}

// WithDeadline returns a context that ends after d.
func WithDeadline(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), d)
}

// Refused calls a method that must fail, and compares the whole text of the error.
func Refused(t *testing.T, e *server.Methods, method string, args any, want string) {
	t.Helper()
	err := e.Call(Context(t), method, args, nil)
	if err == nil || err.Error() != want {
		t.Errorf("%s %+v: %v, want %q", method, args, err, want)
	}
}

// CreateQuery stores a prepared query, and returns its ID.
func CreateQuery(t testing.TB, e *server.Methods, q wire.PreparedQuery) string {
	t.Helper()
	return AnswerTo[string](t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: q})
}

// ApplyKey calls KVS.Apply, and returns its result.
func ApplyKey(t testing.TB, e *server.Methods, op wire.KVOp, entry wire.DirEntry) bool {
	t.Helper()
	return AnswerTo[bool](t, e, "KVS.Apply", &wire.KVSRequest{Op: op, DirEnt: entry})
}

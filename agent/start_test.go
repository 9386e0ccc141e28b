package agent

import (
	"context"
	"reflect"
	"slices"
	"testing"
	"time"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// Parts call each other as soon as they run. So all of them exist before the first one runs.
func TestPartsExistBeforeTheyRun(t *testing.T) {
	t.Parallel()
	n := newNode(t, true)
	n.lifecycle.ctx, n.lifecycle.cancel = context.WithCancel(t.Context())
	defer n.halt()
	if err := n.Agent.build(t.Context(), n.cfg.Load()); err != nil {
		t.Fatal(err)
	}
	idle := make(chan struct{})
	go func() { n.lifecycle.tasks.Wait(); close(idle) }()
	select {
	case <-idle:
	case <-time.After(30 * time.Second):
		t.Error("a part runs already")
	}
	if n.dns == nil {
		t.Error("there is no DNS server yet")
	}
	absent := []string{"onWait", "adjustLAN", "unproven", "dev", "views", "audit"} // a server without -dev and an audit log has none
	parts := reflect.ValueOf(n.Agent).Elem()
	for i := range parts.NumField() {
		name, part := parts.Type().Field(i).Name, parts.Field(i)
		switch part.Kind() {
		case reflect.Pointer, reflect.Func, reflect.Interface, reflect.Chan:
			if part.IsNil() && !slices.Contains(absent, name) {
				t.Errorf("there is no %s yet", name)
			}
		}
	}
}

// A server starts with a revocation in its last snapshot. It then knows the revocation as soon as
// Raft has started, and closes connections because of it.
func TestStartWithARevocation(t *testing.T) {
	t.Parallel()
	n := startNode(t, true, keys{"performance": keys{"raft_multiplier": 1}})
	n.lead()
	stolen := &wire.Revocation{Node: "stolen", Time: time.Now(), Until: time.Now().Add(time.Hour)}
	if _, err := n.server().Raft.Apply(t.Context(), fsm.Revocation, stolen); err != nil {
		t.Fatal(err)
	}
	_, snapshot, err := n.server().Raft.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	snapshot.Close()
	for range 5 {
		n.Shutdown()
		n.build(n.load)
		if err := n.Start(t.Context()); err != nil { // startNode stops the agent that n has at the end
			t.Fatal(err)
		}
		if n.server().State().Revocation("stolen") == nil {
			t.Fatal("the server has forgotten the revocation")
		}
	}
}

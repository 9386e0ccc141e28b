package fsm_test

import (
	"slices"
	"testing"

	"lictor/agent/server/fsm"
)

// One server may get a session from a snapshot of Consul, and another from the log. Both have the same state, and end the session
// when a check in its field Checks fails.
func TestSessionWithOldChecks(t *testing.T) {
	t.Parallel()
	check := func(status string) []byte {
		return consulEntry(t, 0, fsm.Register, fields{"Node": "n1", "Address": "10.0.0.1", "Check": fields{"CheckID": "disk", "Status": status}}).Data
	}
	session := fields{"ID": "s", "Node": "N1", "Behavior": "release", "Checks": []string{"disk"}, "CreateIndex": 2, "ModifyIndex": 2}
	log := history{check("passing"), consulEntry(t, 0, fsm.Session, fields{"Op": "create", "Session": session}).Data, check("critical")}.entries()
	fromLog, fromSnapshot := newFSM(t), newFSM(t)
	fromLog.Apply(log[0])
	load(t, fromSnapshot, slices.Concat(snapshot(t, fromLog), consulEntry(t, 0, fsm.Session, session).Data))
	fromLog.Apply(log[1])
	if tables := differentTables(t, fromLog.State().Snapshot(), fromSnapshot.State().Snapshot()); len(tables) > 0 {
		t.Errorf("the servers differ in %q", tables)
	}
	for name, f := range map[string]*fsm.FSM{"log": fromLog, "snapshot": fromSnapshot} {
		f.Apply(log[2])
		if _, s := f.State().SessionGet(nil, "s"); s != nil {
			t.Errorf("the session from the %s has outlived its check", name)
		}
	}
}

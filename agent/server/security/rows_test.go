package security_test

import (
	"fmt"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// However many names a key has had, a rename is recorded, a clone is refused, and the name of that clone revokes the key.
func TestClonesAfterManyNames(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	m := c.admit("model")
	c.leader.Raft.See(append(c.leader.Raft.Members(), servertest.Client("running", "10.0.0.5"))...)
	must(t, c.enlist(m, wire.EnlistRequest{Node: "running"}))
	row := c.row(m)
	row.Node = "model"
	for i := range 63 {
		row.OtherNames = append(row.OtherNames, fmt.Sprint("clone-", i))
	}
	c.note(state.RowChange(row))

	must(t, c.enlist(m, wire.EnlistRequest{Node: "s1"}))
	c.leader.Raft.See(append(c.leader.Raft.Members(), c.lan.LocalMember())...) // the pool of the servers answers under the name s1
	wantError(t, c.enlist(m, wire.EnlistRequest{Node: "last"}), wire.ErrClone.Error())
	if names := c.row(m).OtherNames; len(names) != 64 || names[0] != "running" {
		t.Errorf("the other names are %q", names)
	}
	c.revoke("last")
	_, err := c.renewAs(m, "s1")
	wantError(t, err, "revoked")
}

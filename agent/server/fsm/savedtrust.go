package fsm

import (
	"io"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// SavedTrust is what a snapshot says about the CAs and the members of its cluster.
type SavedTrust struct {
	CAs  []*wire.CARoot // also those that the cluster has dropped
	Rows []*wire.RosterRow
	// Revocations apply to some of the rows.
	Revocations []*wire.Revocation
	Plan        *wire.SecurePlan      // nil if nobody has run "lictor secure"
	Statement   *wire.SignedStatement // the newest one, or nil
}

// ReadTrust reads the state in an operator's snapshot.
func ReadTrust(saved io.Reader) (t SavedTrust, err error) {
	var newest uint64
	add := func(obj any) error {
		switch o := obj.(type) {
		case *wire.CARoot:
			t.CAs = append(t.CAs, o)
		case *wire.Revocation:
			t.Revocations = append(t.Revocations, o)
		case *wire.SecurePlan:
			t.Plan = o
		case *state.ConsulObject:
			if row := state.MemberIn(o); row != nil {
				t.Rows = append(t.Rows, row)
			} else if former := state.FormerCAIn(o); former != nil {
				former.Root.Active = false
				t.CAs = append(t.CAs, former.Root)
			} else if number, statement := state.StatementIn(o); number > newest {
				newest, t.Statement = number, statement
			}
		}
		return nil
	}
	err = readRecords(saved, func(r Record) error { return r.putObjects(add) })
	return t, err
}

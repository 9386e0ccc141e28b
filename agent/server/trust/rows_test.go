package trust_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/tlsutil"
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

// The list has each row, with what its holder can still do.
func TestListMembers(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{Members: []serf.Member{servertest.Client("web", "10.0.0.5")}})
	c.note(state.RowChange(&wire.RosterRow{Key: "0", Node: "web", CertName: "web"}))
	must(t, c.enlist(c.admit("first"), wire.EnlistRequest{Node: "renamed"}))
	must(t, c.enlist(c.forge("web", tlsutil.RoleClient), wire.EnlistRequest{Node: "web"}))
	c.admit("stolen")
	c.revoke("stolen")
	c.note(state.RosterAgeChange(11 * day))
	c.note(state.RowChange(&wire.RosterRow{Key: "1", Node: "left", CertName: "left", AwaySince: day}))
	c.note(state.RowChange(&wire.RosterRow{Key: "2", Node: "old", CertName: "old", Server: true, Ended: true}))
	var got []string
	for _, m := range servertest.AnswerTo[wire.RosterList](t, c.follower.Methods, wire.MethodAuthorityListMembers, &wire.DCSpecificRequest{}).Members {
		got = append(got, fmt.Sprintf("%s %s %v %dd %t", m.Node, m.Status, m.OtherNames, m.ExpiresIn/day, m.HadCAKey))
	}
	want := []string{
		"a alive [] 0d true", "b alive [] 0d true", "c alive [] 0d true", "left down [] 20d false", "old expired [] 0d true",
		"renamed down [first] 30d false", "stolen revoked [] 0d false", "web down [] 30d false", "web alive [] 0d false",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Rows age, however often the leader changes. From terms of ten minutes on, the pace is nearly the same.
func TestRowsAgeInShortTerms(t *testing.T) {
	t.Parallel()
	for term, percent := range map[time.Duration]time.Duration{
		6 * time.Second: 50, 39 * time.Second: 50, 10*time.Minute + 30*time.Second: 90, 59 * time.Minute: 90, 119 * time.Minute: 90,
	} {
		synctest.Test(t, func(t *testing.T) {
			e, raft := servertest.Alone(t)
			_, err := raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.RowChange(&wire.RosterRow{Key: "k", Node: "gone", CertName: "gone"})))
			must(t, err)
			began := time.Now()
			for time.Since(began) < min(day, 200*term) {
				stop := background(t, e.Trust.Certificates.AgeRows)
				time.Sleep(term)
				stop()
			}
			if age, led := raft.FSM.State().RosterAge(), time.Since(began); age > led || age < led*percent/100 {
				t.Errorf("after %s in terms of %s, the age is %s", led, term, age)
			}
		})
	}
}

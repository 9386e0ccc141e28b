package trust_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// reminder returns the leader's only problem, which must be a notice of this kind, or the zero value if there is none.
func reminder(t *testing.T, e *server.Methods, kind wire.ProblemKind) wire.Problem {
	t.Helper()
	problems := e.Trust.Problems()
	if len(problems) == 0 {
		return wire.Problem{}
	}
	if len(problems) > 1 || problems[0].Kind != kind || !problems[0].IsNotice() {
		t.Fatalf("the problems are %+v, want at most a notice of the kind %s", problems, kind)
	}
	return problems[0]
}

func addJoinToken(t *testing.T, raft *servertest.FakeRaft, id string, uses, used int, ttl, left time.Duration) {
	t.Helper()
	expires := time.Now().Add(left)
	_, err := raft.Apply(t.Context(), fsm.JoinToken, &fsm.JoinTokenRequest{Create: &wire.JoinToken{
		ID: id, Hash: []byte(id), Uses: uses, UsedBy: make([]wire.JoinTokenUse, used), Created: expires.Add(-ttl), Expires: expires,
	}})
	must(t, err)
}

func TestReminderOfJoinToken(t *testing.T) {
	t.Parallel()
	const year = 365 * day
	for name, test := range map[string]struct {
		uses, used int
		ttl, left  time.Duration
		reminds    bool
	}{
		"a fleet, with two months left": {1000, 5, year, 60 * day, false},
		"a fleet, with 29 days left":    {1000, 5, year, 29 * day, true},
		"a fleet that is not used yet":  {1000, 0, year, day, true},
		"a new token for a week":        {50, 5, 7 * day, 6 * day, false},
		"the last day of a week":        {50, 5, 7 * day, day, true},
		"no uses left":                  {50, 50, year, day, false},
		"expired":                       {1000, 5, year, -time.Minute, false},
		"one machine for an hour":       {1, 0, time.Hour, time.Minute, false},
		"one machine for a month":       {1, 0, 30 * day, day, false},
		"an installation in one day":    {50, 5, day, time.Hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			e, raft := servertest.Alone(t)
			addJoinToken(t, raft, "old", test.uses, test.used, test.ttl, test.left)
			addJoinToken(t, raft, "new", 1000, 0, year, year)
			p := reminder(t, e, wire.ProblemJoinToken)
			if strings.Contains(p.Detail, "old at ") != test.reminds || strings.Contains(p.Detail, "new at ") {
				t.Fatalf("got %+v, want a reminder of the old token: %t", p, test.reminds)
			}
			must(t, e.Call(t.Context(), wire.MethodAuthorityRevokeToken, &wire.RevokeJoinTokenRequest{ID: "old"}, &wire.Empty{}))
			if p := reminder(t, e, wire.ProblemJoinToken); p.Kind != "" {
				t.Errorf("after the token was revoked: %+v", p)
			}
		})
	}
}

func TestReminderOfAbsentMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, raft := servertest.Alone(t)
		addJoinToken(t, raft, "fleet", 1000, 1, 365*day, 365*day)
		addJoinToken(t, raft, "installation", 50, 1, day, day)
		for _, row := range []wire.RosterRow{
			{Key: "before a reinstall", Node: "web"},
			{Key: "alive", Node: "web"},
			{Key: "spare", Node: "spare", Token: "installation"},
			{Key: "gone", Node: "gone", Server: true},
			{Key: "evicted", Node: "evicted"},
			{Key: "autoscaled", Node: "autoscaled", Token: "fleet"},
		} {
			row.CertName, row.Since = row.Node, time.Now()
			_, err := raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.RowChange(&row)))
			must(t, err)
		}
		_, err := raft.Apply(t.Context(), fsm.Revocation, &wire.Revocation{Node: "evicted", Time: time.Now(), Until: time.Now().Add(365 * day)})
		must(t, err)
		defer background(t, e.Trust.Certificates.AgeRows)()
		step := func(running []serf.Member, pause time.Duration, want ...string) {
			t.Helper()
			raft.See(append(running, member("web", "10.0.0.1"))...)
			time.Sleep(pause)
			synctest.Wait()
			if p := reminder(t, e, wire.ProblemAbsent); !slices.Equal(p.Others, want) || !strings.Contains(p.Text, strings.Join(want, ", ")) {
				t.Errorf("at %s: got %+v, want a reminder of %q", time.Now(), p, want)
			}
		}
		spare := []serf.Member{member("spare", "10.0.0.2")}
		step(nil, 22*day)
		step(nil, 2*day, "gone", "spare")
		step(spare, 0, "gone")
		step(spare, time.Hour, "gone") // as advised
		step(nil, 7*day)
		if row := raft.FSM.State().RosterRow("spare"); row == nil || row.Ended {
			t.Errorf("on day 31, the row of the spare machine is %+v", row)
		}
	})
}

package reports

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/rpc/wire"
)

// The leader waits until the agents have certificates from the CA "new". It believes only current reports, and asks by gossip only the servers
// and the clients that do not report.
func TestAwaitAgents(t *testing.T) {
	t.Parallel()
	const ms, timeout = time.Millisecond, 10 * time.Second
	type report struct {
		at time.Duration // since the wait began
		ca string
	}
	type agent struct {
		wire.EncryptionRow
		reports []report
		answer  string // its CA in an answer over gossip; "" if it gives none
	}
	a, b := wire.EncryptionRow{Node: "a"}, wire.EncryptionRow{Node: "b"}
	for name, row := range map[string]struct {
		agents      []agent
		asked, late []string
		takes       time.Duration
	}{
		"all report": {
			agents: []agent{{a, []report{{2 * ms, "new"}}, "old"}, {b, []report{{7 * ms, "new"}}, "old"}}, takes: 7 * ms,
		},
		"one does not report": {
			agents: []agent{{a, []report{{100 * ms, "new"}}, "new"}, {b, nil, "new"}}, asked: []string{"b"}, takes: passPause,
		},
		"a report from before the wait": {
			agents: []agent{{a, []report{{-ms, "new"}}, "old"}}, asked: []string{"a"}, late: []string{"a (old)"}, takes: timeout,
		},
		"an agent goes back": {
			agents: []agent{{a, []report{{100 * ms, "new"}, {400 * ms, "old"}}, ""}, {b, []report{{600 * ms, "new"}}, ""}},
			asked:  []string{"a", "b"}, late: []string{"a (old)"}, takes: timeout,
		},
		"reports do not keep gossip away": {
			agents: []agent{{a, []report{{3 * ms, "old"}, {6 * ms, "old"}, {9 * ms, "old"}}, "new"}}, asked: []string{"a"}, takes: 6 * ms,
		},
		"a report in the name of a server": {
			agents: []agent{{wire.EncryptionRow{Node: "s", Server: true}, []report{{ms, "new"}}, "old"}},
			asked:  []string{"s"}, late: []string{"s (old)"}, takes: timeout,
		},
		"an agent is down": {agents: []agent{{EncryptionRow: wire.EncryptionRow{Node: "a", Status: "failed"}}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var asked []string
			server := call.Server{Log: hclog.NewNullLogger(), Lookup: members.List(func() []serf.Member { return nil }), State: state.New}
			p := &Poller{log: server.Log, cfg: Config{Plan: secureplan.New(secureplan.Config{Server: server}, nil)}}
			p.cfg.EncryptionOf = func(_ context.Context, wanted func(*wire.EncryptionRow) bool) (rows []wire.EncryptionRow, _ error) {
				for _, a := range row.agents {
					r := a.EncryptionRow
					if wanted(&r) {
						asked = append(asked, r.Node)
						if a.answer != "" {
							r.CA, r.Report = a.answer, &wire.EncryptionReport{CA: a.answer}
						}
					}
					rows = append(rows, r)
				}
				return rows, nil
			}
			begin := time.Now().Add(time.Second)
			for _, a := range row.agents {
				for _, r := range a.reports {
					record := func() {
						p.cfg.Plan.Reports.Record(wire.SecureConfirmation{Node: a.Node}, &wire.EncryptionReport{CA: r.ca}, 0)
					}
					defer time.AfterFunc(time.Until(begin.Add(r.at)), record).Stop()
				}
			}
			time.Sleep(time.Until(begin))
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			late, err := p.Await(ctx, begin, IsAnyAgent, func(r *wire.EncryptionRow) string {
				return map[string]string{"": "unknown", "old": "old"}[r.CA]
			})
			asked = slices.Compact(slices.Sorted(slices.Values(asked)))
			if took := time.Since(begin); err != nil || !slices.Equal(asked, row.asked) || !slices.Equal(late, row.late) || took != row.takes {
				t.Errorf("%s: asked %q, late %q after %s (%v); want %q, %q after %s", name, asked, late, took, err, row.asked, row.late, row.takes)
			}
		})
	}
}

package call_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/call"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// one is a rate that permits one request now, and the next after hours.
const one = 1e-4

// attempts reads a key twice, writes it twice, and returns the errors.
func attempts(call func(method string, args, reply any) error) (errs [4]error) {
	for i := range 2 {
		errs[i] = call("KVS.Get", &wire.KeyRequest{Key: "a"}, &wire.IndexedDirEntries{})
		errs[2+i] = call("KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}, new(bool))
	}
	return errs
}

func TestRequestLimits(t *testing.T) {
	none, busy, leaderBusy := error(nil), error(wire.ErrBusy), error(wire.ErrLeaderBusy)
	for name, row := range map[string]struct {
		leader, follower call.RequestLimits
		want             [4]error // of attempts at the follower
		atLeader         [4]error // of the same at the leader after that
	}{
		"none":              {},
		"only counted":      {leader: call.RequestLimits{ReadRate: one, WriteRate: one}},
		"reads":             {leader: call.RequestLimits{ReadRate: one, Enforce: true}, want: [4]error{none, busy, none, none}, atLeader: [4]error{busy, busy, none, none}},
		"writes":            {leader: call.RequestLimits{WriteRate: one, Enforce: true}, want: [4]error{none, none, none, leaderBusy}, atLeader: [4]error{none, none, leaderBusy, leaderBusy}},
		"of another server": {follower: call.RequestLimits{ReadRate: one, WriteRate: one, Enforce: true}, want: [4]error{none, busy, none, busy}},
	} {
		t.Run(name, func(t *testing.T) {
			_, nodes := servertest.StartCluster(t, "a", "b")
			leader, follower := nodes[0], nodes[1]
			leader.SetRequestLimits(row.leader)
			follower.SetRequestLimits(row.follower)
			check := func(where string, got, want [4]error) {
				t.Helper()
				for i, err := range got {
					if !errors.Is(err, want[i]) {
						t.Errorf("%s: call %d: %v, want %v", where, i, err, want[i])
					}
				}
			}
			check("an agent that calls the follower", attempts(func(method string, args, reply any) error {
				return leader.Pool.Call(servertest.Context(t), follower.Target, method, args, reply)
			}), row.want)
			check("the leader itself", attempts(func(method string, args, reply any) error {
				return leader.Call(servertest.Context(t), method, args, reply)
			}), row.atLeader)
			for _, method := range []string{"Status.Leader", "Secure.Plan"} {
				if err := leader.Pool.Call(servertest.Context(t), leader.Target, method, &wire.DCSpecificRequest{}, nil); errors.Is(err, wire.ErrBusy) {
					t.Errorf("%s: %v", method, err)
				}
			}
		})
	}
}

// A reload with the same limits permits no new burst.
func TestRequestLimitsAfterAReload(t *testing.T) {
	var log bytes.Buffer
	sink := metrics.NewInmemSink(time.Hour, time.Hour)
	conf := metrics.DefaultConfig("")
	conf.EnableHostname, conf.EnableRuntimeMetrics = false, false
	if _, err := metrics.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { metrics.NewGlobal(conf, &metrics.BlackholeSink{}) }) // tests with a clock of their own cannot share a sink
	e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", Log: hclog.New(&hclog.LoggerOptions{Output: &log})})
	read := func() error { return e.Call(servertest.Context(t), "KVS.Get", &wire.KeyRequest{Key: "a"}, nil) }
	limits := call.RequestLimits{ReadRate: one, Enforce: true}
	e.SetRequestLimits(limits)
	if err := read(); err != nil {
		t.Error(err)
	}
	e.SetRequestLimits(limits)
	if err := read(); !errors.Is(err, wire.ErrBusy) {
		t.Errorf("the same limits: %v", err)
	}
	if !strings.Contains(log.String(), `[WARN]  server: RPC exceeded allowed rate limit: rpc=KVS.Get source_addr="this agent" limit_type=global/read limit_enforced=true`) {
		t.Errorf("log: %s", &log)
	}
	if err := read(); !errors.Is(err, wire.ErrBusy) {
		t.Errorf("the same limits: %v", err)
	}
	counters := sink.Data()[0].Counters
	if exceeded, dropped := counters["rpc.rate_limit.exceeded;limit_type=global/read;op=KVS.Get;mode=enforcing"].Count, counters["rpc.rate_limit.log_dropped"].Count; exceeded != 2 || dropped != 1 {
		t.Errorf("%d exceeded, %d log lines dropped: %v", exceeded, dropped, counters)
	}
	e.SetRequestLimits(call.RequestLimits{ReadRate: 1, Enforce: true})
	for range 10 { // what it may answer in ten seconds
		if err := read(); err != nil {
			t.Errorf("a higher rate: %v", err)
		}
	}
	e.SetRequestLimits(call.RequestLimits{})
	for range 100 {
		if err := read(); err != nil {
			t.Fatalf("no limits: %v", err)
		}
	}
}

// A call that must not run twice changes something.
func TestWhatCountsAsRead(t *testing.T) {
	for name, m := range wire.Methods {
		if m.Counted == wire.Reads && !m.Repeatable {
			t.Errorf("%s counts as a read", name)
		}
	}
}

// Each method that counts as a write is refused above the rate, before it looks at its request. No other method writes to the
// log for an empty request.
func TestEveryWriteIsLimited(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a")
	leader := nodes[0]
	leader.SetRequestLimits(call.RequestLimits{WriteRate: one, Enforce: true})
	attempts(func(method string, args, reply any) error {
		return leader.Call(servertest.Context(t), method, args, reply)
	})
	for name, m := range wire.Methods {
		if m.Counted != wire.Writes {
			before := leader.Raft.AppliedIndex()
			err := leader.Pool.Call(servertest.Context(t), leader.Target, name, nil, nil)
			if after := leader.Raft.AppliedIndex(); after != before || errors.Is(err, wire.ErrLeaderBusy) {
				t.Errorf("%s does not count as a write: it wrote %d entries, and its error is %v", name, after-before, err)
			}
			continue
		}
		if err := leader.Call(servertest.Context(t), name, nil, nil); !errors.Is(err, wire.ErrLeaderBusy) {
			t.Errorf("%s from the API of the leader: %v", name, err)
		}
		if err := leader.Pool.Call(servertest.Context(t), leader.Target, name, nil, nil); !errors.Is(err, wire.ErrLeaderBusy) {
			t.Errorf("%s from another agent: %v", name, err)
		}
	}
}

package server_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

func TestProblemsNeedRights(t *testing.T) {
	t.Parallel()
	e, r := servertest.WithAccess(t, access.Settings{})
	r.Operators.Problems = wire.Problems{
		{Kind: wire.ProblemCutOff, Node: "s1", Others: []string{"s2"}, StopsWrites: true, Text: "s1 lacks s2."},
		{Kind: wire.ProblemDisk, Node: "s3", Text: "s3 cannot write.", Detail: "/var/lib"},
	}
	const allNodes = `node_prefix "" { policy = "read" }`
	for name, row := range map[string]struct {
		rules, sees string
		filtered    bool
	}{
		"no node":   {`key "a" { policy = "read" }`, "", false},
		"one node":  {`node "s1" { policy = "read" }`, "", true},
		"two nodes": {`node "s1" { policy = "read" } node "s2" { policy = "read" }`, "s1 s2", true},
		"all nodes": {allNodes, "s1 s2 s3", false},
		"operator":  {allNodes + ` operator = "read"`, "s1 s2 s3 /var/lib", false},
	} {
		req := &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{Token: servertest.GiveToken(t, r, name, row.rules)}}
		got := servertest.AnswerTo[wire.ServerProblems](t, e, wire.MethodHealthServers, req)
		text, _ := json.Marshal(got.Problems)
		for _, secret := range []string{"s1", "s2", "s3", "/var/lib"} {
			if strings.Contains(string(text), secret) != strings.Contains(row.sees, secret) {
				t.Errorf("%s should see %q, and gets %s", name, row.sees, text)
			}
		}
		if !got.Problems.StopWrites() || got.ResultsFilteredByACLs != row.filtered {
			t.Errorf("%s: %+v", name, got)
		}
	}
	unknown := &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{Token: "unknown"}}
	servertest.Refused(t, e, wire.MethodHealthServers, unknown, "ACL not found")
}

// Without a leader, a diagnosis makes many calls to other servers, and anybody may ask for one.
func TestCallersShareADiagnosis(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.WithAccess(t, access.Settings{})
		var runs atomic.Int64
		r.Operators.Problems = wire.Problems{{Kind: wire.ProblemNoLeader, StopsWrites: true}}
		r.Operators.Diagnosing = func(ctx context.Context) {
			runs.Add(1)
			sleep.For(ctx, 3*time.Second)
		}
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() {
				var reply wire.ServerProblems
				if err := e.Call(t.Context(), wire.MethodHealthServers, &wire.DCSpecificRequest{}, &reply); !reply.Problems.StopWrites() {
					t.Errorf("%+v, %v", reply, err)
				}
			})
		}
		callers.Wait()
		if runs.Load() != 1 {
			t.Errorf("%d diagnoses", runs.Load())
		}

		// A diagnosis that was cut short takes every server for silent, so it is no answer.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := e.Call(ctx, wire.MethodHealthServers, &wire.DCSpecificRequest{}, &wire.ServerProblems{}); !errors.Is(err, wire.ErrStopping) {
			t.Errorf("an interrupted diagnosis: %v", err)
		}
	})
}

//go:build linux && mixes

package mixes

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/expect"
	"lictor/test/harness/launch"
)

// startEssentials starts the work that must survive any mix. The function that it returns gives the scores at the end of the run.
func (r *run) startEssentials() func() []score {
	const pause = 500 * time.Millisecond
	c := r.connectEachTime(r.client)
	checkLock := r.holdLock(c)

	write := func() error { return c.putKey("essential", content("essential", 4000)) }
	r.every(pause, func() { r.writes.add(r.retry(write)) })

	var session struct{ ID string }
	_, err := c.call(http.MethodPut, "/v1/session/create", []byte(`{"TTL": "15s"}`), &session)
	harness.Must(r.t, err)
	renew := func() error {
		_, err := c.call(http.MethodPut, "/v1/session/renew/"+session.ID, nil, new(any))
		return err
	}
	renewals := newTally(0)
	r.every(pause, func() { renewals.add(r.retry(renew)) })

	return func() []score {
		// A request that hangs has no result yet, so each kind ends with one that the run waits for.
		r.writes.add(r.retry(write))
		renewals.add(r.retry(renew))
		lock := newTally(0)
		lock.add(r.retry(checkLock))
		scores := []score{r.writes.score("writes"), renewals.score("session renewals"), lock.score("held lock")}
		for i := range scores {
			scores[i].essential = true
		}
		return scores
	}
}

// holdLock runs the program's lock command, and waits until its child runs. The function that it returns checks that both still do.
func (r *run) holdLock(c *api) func() error {
	const child = `trap 'echo child stopped; exit' TERM; echo child started; while kill -0 $PPID; do sleep 0.2; done`
	var output expect.Log
	cmd := exec.CommandContext(r.ctx, r.program.path, "lock", "-verbose", "-http-addr="+r.client.Addr(harness.HTTPPort), "leader", child)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(launch.Environment(), "SHELL=/bin/sh"), &output, &output
	lock, err := launch.Start(cmd)
	harness.Must(r.t, err)
	r.t.Cleanup(lock.Kill)
	harness.Await(r.t, "the child of lock to start", func() error {
		if !strings.Contains(output.String(), "child started") {
			return fmt.Errorf("lock has printed %q", output.String())
		}
		return nil
	})
	return func() error {
		var entries []entry
		_, err := c.call(http.MethodGet, "/v1/kv/leader/.lock", nil, &entries)
		switch {
		case strings.Contains(output.String(), "child stopped"):
			return fmt.Errorf("%w: lock has stopped its child: %q", errWrong, output.String())
		case err == nil && (len(entries) != 1 || entries[0].Session == ""):
			return fmt.Errorf("%w: no session holds the lock, and lock has printed %q", errWrong, output.String())
		}
		return err
	}
}

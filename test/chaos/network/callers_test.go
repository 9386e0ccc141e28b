//go:build linux && network

package network

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// lockTTL is what Patroni asks for with its default settings.
const lockTTL = 15 * time.Second

// excuse is the type of load.Options.Excused.
type excuse func(method string, begun time.Time, err error) bool

// callers are the programs that use a cluster: through both client agents, and from the other datacenter if there is one.
type callers struct {
	c     *cluster
	begun time.Time
	local *load.Load
	loads []*load.Load
	// sessions has a session for each client agent. It ends if the agent's node is critical even for a moment, which also takes the
	// services of the node out of DNS.
	sessions map[*harness.Agent]string
}

// startLoad assigns the roles and starts the callers. A failed request at a client agent fails the test, unless it is excused.
func (c *cluster) startLoad(excused excuse) *callers {
	c.assignRoles()
	l := &callers{c: c, begun: time.Now(), sessions: map[*harness.Agent]string{}}
	for _, client := range c.clients {
		var session struct{ ID string }
		harness.Must(c.t, json.Unmarshal(c.put(client, "/v1/session/create", struct{}{}), &session))
		l.sessions[client] = session.ID
	}
	l.local = load.StartWith(c.t, load.Options{Timed: true, LockTTL: lockTTL, Excused: excused}, c.clients...)
	l.loads = append(l.loads, l.local)
	if c.remote != nil { // its writes go through any server, so the loss of a follower can interrupt them, too
		o := load.Options{Timed: true, LockTTL: lockTTL, Excused: load.WritesMayFail, Datacenter: "dc1"}
		l.loads = append(l.loads, load.StartWith(c.t, o, c.remote))
	}
	l.awaitSuccess()
	return l
}

// recovery waits until each caller has had success with a new request, and then once more: the first requests after a fault may
// still have been answered by a leader whose lease had not ended. It gives up at the deadline.
func (l *callers) recovery(deadline time.Time) error {
	for range 2 {
		since := time.Now()
		for _, one := range l.loads {
			for one.Stalled(since) != nil {
				if time.Now().After(deadline) {
					return one.Stalled(since)
				}
				time.Sleep(2 * harness.Pace) // real time: unlike harness.Poll, this wait ends at the caller's deadline
			}
		}
	}
	return nil
}

// awaitSuccess ends the test unless all callers have success.
func (l *callers) awaitSuccess() {
	l.c.t.Helper()
	harness.Must(l.c.t, l.recovery(time.Now().Add(harness.Patience)))
}

// finish checks that all callers work and have their locks, and stops them.
func (l *callers) finish() {
	t := l.c.t
	t.Helper()
	l.awaitSuccess()
	for _, one := range l.loads {
		var gaps []string
		for _, kind := range load.Kinds {
			gaps = append(gaps, fmt.Sprintf("%s %.1f s", kind, one.Gap(l.begun, kind).Seconds()))
		}
		t.Log("the longest times without a success:", strings.Join(gaps, ", "))
		one.Stop()
	}
	for client, id := range l.sessions {
		var found []struct{ ID string }
		l.c.await("the session of "+client.Name, func() error { return client.GetJSON("/v1/session/info/"+id, &found) })
		if len(found) != 1 {
			harness.FailSince(t, l.begun, fmt.Errorf("%s was critical, and has lost its session, although it was healthy all the time", client.Name))
		}
	}
}

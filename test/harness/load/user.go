package load

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"lictor/test/harness"
)

// user has the callers of one agent. Its node, its service and the prefix of its keys have its name. The node has no agent, so that
// the lock and the service do not depend on gossip.
type user struct {
	*Load
	agent   *harness.Agent
	name    string
	session string // holds the lock

	successes successes

	rounds   atomic.Int64 // in which a write and a read have succeeded
	written  atomic.Int64 // last value of the counter that was acknowledged
	watched  atomic.Int64 // last value of the counter that the watch has seen
	sleeping atomic.Int64 // long queries that have not seen the change of finish
	streamed atomic.Bool  // an answer has come from a stream
}

// answer is what a request has got. The status 404 gives an empty body.
type answer struct {
	body       string
	index      uint64
	fromStream bool
}

var errAgentDown = errors.New("the agent is not up")

// send makes a request, and does not judge it.
func (u *user) send(method, path, body string) (answer, error) {
	if u.o.Datacenter != "" {
		path += "&dc=" + u.o.Datacenter
	}
	ctx := u.ctx
	if method != http.MethodGet { // a write that is abandoned could follow those of remove
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.Background(), harness.Patience)
		defer cancel()
	}
	b, header, err := u.agent.Request(ctx, method, path, []byte(body))
	if status, ok := errors.AsType[*harness.StatusError](err); ok && status.Code == http.StatusNotFound && method == http.MethodGet {
		b, err = nil, nil
	}
	index, _ := strconv.ParseUint(header.Get("X-Consul-Index"), 10, 64)
	fromStream := header.Get("X-Consul-Query-Backend") == "streaming"
	if fromStream {
		u.streamed.Store(true)
	}
	return answer{strings.TrimSpace(string(b)), index, fromStream}, err
}

// do makes a request that must not fail.
func (u *user) do(method, path, body string) (got answer, err error) {
	if method != http.MethodGet {
		u.writing.RLock()
		defer u.writing.RUnlock()
	}
	err = u.judge(method, path, func() error {
		got, err = u.send(method, path, body)
		return err
	})
	return got, err
}

// judge runs a request, and reports its failure unless there is an excuse.
func (u *user) judge(method, what string, request func() error) error {
	up, epoch := u.agent.State()
	if !up {
		return errAgentDown
	}
	begun := time.Now()
	err := request()
	_, now := u.agent.State()
	switch {
	case err == nil, now != epoch, u.ctx.Err() != nil:
	case u.o.Excused != nil && u.o.Excused(method, begun, err):
		u.t.Logf("%s: %s %s may fail: %v", u.agent.Name, method, what, err)
	default:
		u.fail(time.Now(), "%s: %s %s, after %s: %v", u.agent.Name, method, what, time.Since(begun).Round(time.Millisecond), err)
	}
	return err
}

// insist sends a write until it succeeds, and returns its answer.
func (u *user) insist(method, path, body string) (got answer, err error) {
	err = harness.Poll(method+" "+path, func() error {
		got, err = u.send(method, path, body)
		return err
	})
	return got, err
}

// await waits for a state. It gives up if the test has failed, because the state may then never come.
func (u *user) await(what string, reached func() bool) error {
	return harness.Poll(what, func() error {
		if reached() || u.t.Failed() {
			return nil
		}
		return errors.New("not yet")
	})
}

// key returns the path of a key. Like all paths here it has a "?", so that parameters can follow.
func (u *user) key(name string) string { return "/v1/kv/" + u.name + "/" + name + "?" }

func (u *user) register(tag string) error {
	const form = `{"Node": %[1]q, "Address": "192.0.2.1", "Service": {"Service": %[1]q, "Tags": [%[2]q]},
		"Check": {"CheckID": "up", "Name": "up", "Status": "passing"}}`
	_, err := u.insist(http.MethodPut, "/v1/catalog/register?", fmt.Sprintf(form, u.name, tag))
	return err
}

// prepare registers the service, and takes the lock.
func (u *user) prepare() error {
	if err := u.register(firstTag); err != nil {
		return err
	}
	const form = `{"Node": %q, "NodeChecks": ["up"], "TTL": %q, "LockDelay": "0s"}`
	got, err := u.insist(http.MethodPut, "/v1/session/create?", fmt.Sprintf(form, u.name, cmp.Or(u.o.LockTTL, time.Minute)))
	if err != nil {
		return err
	}
	var session struct{ ID string }
	if err := json.Unmarshal([]byte(got.body), &session); err != nil {
		return err
	}
	u.session = session.ID
	if _, err := u.insist(http.MethodPut, u.key("lock")+"acquire="+u.session, ""); err != nil {
		return err
	}
	u.askStream() // shows whether the agent uses streams
	return u.awaitDNS()
}

// askStream sends a query for the service that a stream can answer at once.
func (u *user) askStream() answer {
	got, _ := u.send(http.MethodGet, "/v1/health/service/"+u.name+"?index=1&wait=5s", "")
	return got
}

// awaitStream waits until a stream has the last change, if the agent uses streams. The long query does not show that: an agent
// whose streams fail sends it to the servers.
func (u *user) awaitStream() error {
	if !u.streamed.Load() || u.o.WithConsul {
		return nil
	}
	return u.await("a stream to have the last change", func() bool {
		got := u.askStream()
		return got.fromStream && strings.Contains(got.body, lastTag)
	})
}

func (u *user) awaitDNS() error {
	if u.o.NoDNS {
		return nil
	}
	return harness.Poll("the service in DNS", u.lookUp)
}

// finish changes what the long queries wait for, and waits until all waiting callers have the last change.
func (u *user) finish() error {
	written := u.written.Load()
	if err := u.register(lastTag); err != nil {
		return err
	}
	if _, err := u.insist(http.MethodPut, u.key("lock")+"acquire="+u.session+"&flags="+lastFlags, ""); err != nil {
		return err
	}
	if err := u.await("the long queries to hear of a change", func() bool { return u.sleeping.Load() == 0 }); err != nil {
		return err
	}
	if err := u.awaitStream(); err != nil {
		return err
	}
	if err := u.awaitDNS(); err != nil { // on a busy machine, all its failures may have been discarded
		return err
	}
	return u.await("the watch to see the last write", func() bool { return u.watched.Load() >= written })
}

// remove deletes the keys and the node, and with it the service and the session.
func (u *user) remove() error {
	if _, err := u.insist(http.MethodDelete, u.key("")+"recurse", ""); err != nil {
		return err
	}
	_, err := u.insist(http.MethodPut, "/v1/catalog/deregister?", fmt.Sprintf(`{"Node": %q}`, u.name))
	return err
}

package takeover_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// programs is the load on a client agent. It has more programs than that of other tests: they compete for a counter and a lock, and
// change a service, because two programs with different rules take turns as the leader.
type programs struct {
	m       *cluster
	load    *load.Load
	end     func() // ends the workers
	done    chan struct{}
	workers sync.WaitGroup
	quiet   sync.RWMutex              // held by pause
	sending chan struct{}             // has a value for each request that begins, if somebody waits for it
	crashed atomic.Bool               // a server was killed and is not back yet, so requests may fail
	stops   atomic.Bool               // a server of Consul that gets writes is being stopped, so one that it has begun may get no answer
	outage  atomic.Pointer[time.Time] // requests that began before this time may fail, because all servers were stopped
	holders atomic.Int32              // programs that hold the lock

	mu           sync.Mutex    // guards the fields below
	counted      [2]int        // increments that were acknowledged, and those whose write has failed
	tag          string        // of the service
	sent, failed int           // requests
	longest      time.Duration // that a request has taken
}

func startPrograms(m *cluster) *programs {
	m.Helper()
	p := &programs{m: m, done: make(chan struct{}), sending: make(chan struct{})}
	p.end = sync.OnceFunc(func() { close(p.done); p.workers.Wait() })
	m.Cleanup(p.end)
	p.outage.Store(new(time.Time))
	p.load = load.StartWith(m, load.Options{NoDNS: m.secured != nil, WithConsul: true, Excused: p.excused}, m.client)
	m.write(m.client, http.MethodPut, "/v1/kv/"+counter, "0")
	p.repeat(p.count)
	p.repeat(p.count)
	p.repeat(p.locker("a"))
	p.repeat(p.locker("b"))
	p.repeat(p.register)
	p.repeat(p.fleeting)
	return p
}

func (p *programs) stop() {
	p.end()
	p.load.Stop()
}

// excused reports whether a request may fail: while a server has crashed, or if it is a write that a server of Consul takes along.
func (p *programs) excused(method string, begun time.Time, err error) bool {
	unanswered := method != http.MethodGet && p.stops.Load() && unknownEnd.MatchString(err.Error())
	return unanswered || p.crashed.Load() || begun.Before(*p.outage.Load())
}

// withoutServers is pause, for a function that stops all servers.
func (p *programs) withoutServers(use func()) {
	p.pause(func() {
		p.outage.Store(new(time.Now().Add(time.Hour)))
		use()
		p.outage.Store(new(time.Now()))
	})
}

// repeat runs a program that repeats a step until the end.
func (p *programs) repeat(step func(n int)) {
	p.workers.Go(func() {
		for n := 0; ; n++ {
			p.quiet.RLock()
			step(n)
			p.quiet.RUnlock()
			select {
			case <-p.done:
				return
			case <-time.After(2 * harness.Pace): // a step has a few requests
			}
		}
	})
}

// pause calls use while no program writes.
func (p *programs) pause(use func()) {
	p.quiet.Lock()
	defer p.quiet.Unlock()
	p.load.Pause(use)
}

// await returns when the programs begin their nth request from now.
func (p *programs) await(n int) {
	for range n + 1 {
		<-p.sending
	}
}

// do sends a request. It may fail only if it is excused.
func (p *programs) do(method, path, body string) (string, error) {
	select {
	case p.sending <- struct{}{}:
	default:
	}
	begin := time.Now()
	b, err := p.m.client.Do(method, path, []byte(body))
	p.mu.Lock()
	if p.sent++; err != nil {
		p.failed++
	}
	p.longest = max(p.longest, time.Since(begin))
	p.mu.Unlock()
	if err != nil && !p.excused(method, begin, err) {
		harness.FailSince(p.m, begin, fmt.Errorf("%s %s %s: %w", time.Now().Format(time.TimeOnly), method, path, err))
	} else if err != nil {
		p.m.Logf("%s %s %s: %v", time.Now().Format(time.TimeOnly), method, path, err)
	}
	return strings.TrimSpace(string(b)), err
}

// unknownEnd matches the errors of a write that may have been done. Nobody can send it again.
var unknownEnd = regexp.MustCompile("EOF|connection reset|stream closed|the server closed the connection|leadership lost while committing log|raft is already shutdown")

// String says how the requests have ended.
func (p *programs) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Sprintf("%d of %d requests have failed, and the slowest took %s", p.failed, p.sent, p.longest.Round(100*time.Millisecond))
}

const counter = "exchange/count"

// count adds one to a number that others count, too.
func (p *programs) count(int) {
	index, value, err := p.read(counter)
	if err != nil {
		return
	}
	n, _ := strconv.Atoi(value)
	ok, err := p.do(http.MethodPut, fmt.Sprintf("/v1/kv/%s?cas=%d", counter, index), strconv.Itoa(n+1))
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.counted[1]++
	} else if ok == "true" {
		p.counted[0]++
	}
}

// read returns a key's ModifyIndex and value.
func (p *programs) read(key string) (uint64, string, error) {
	var found []struct {
		ModifyIndex uint64
		Value       []byte
	}
	b, err := p.do(http.MethodGet, "/v1/kv/"+key, "")
	if err == nil {
		err = json.Unmarshal([]byte(b), &found)
	}
	if err != nil {
		return 0, "", err
	}
	return found[0].ModifyIndex, string(found[0].Value), nil
}

// locker returns a function that takes a lock and releases it. All programs use the same lock. A request that has failed can
// still be done later, when a server has held it for the next leader: the program goes on with another session.
func (p *programs) locker(name string) func(int) {
	const key = "/v1/kv/exchange/lock"
	var session struct{ ID string }
	use := func() error {
		if got, err := p.do(http.MethodPut, key+"?acquire="+session.ID, name); err != nil || got != "true" {
			return err
		}
		if p.holders.Add(1) != 1 {
			p.m.Error("two programs hold the lock")
		}
		// A new leader of Consul answers a read that is not consistent before it has applied the last writes.
		if got, err := p.do(http.MethodGet, key+"?raw&consistent", ""); err == nil && got != name {
			p.m.Errorf("%s holds the lock, and its value is of %s", name, got)
		}
		p.holders.Add(-1)
		got, err := p.do(http.MethodPut, key+"?release="+session.ID, name)
		if err == nil && got != "true" {
			p.m.Errorf("%s has lost the lock", name)
		}
		return err
	}
	return func(n int) {
		if session.ID == "" {
			b, err := p.do(http.MethodPut, "/v1/session/create", `{"Name": "`+name+`", "TTL": "600s", "LockDelay": "0s", "Node": "outside", "NodeChecks": ["up"]}`)
			if err != nil || json.Unmarshal([]byte(b), &session) != nil {
				return
			}
		}
		if n%20 == 0 {
			p.do(http.MethodPut, "/v1/session/renew/"+session.ID, "")
		}
		for err := use(); err != nil && !p.m.Failed(); {
			if _, err = p.do(http.MethodPut, "/v1/session/destroy/"+session.ID, ""); err == nil {
				session.ID = ""
			}
		}
	}
}

// register gives a service of the client agent another tag.
func (p *programs) register(n int) {
	if n%5 > 0 {
		return
	}
	tag := strconv.Itoa(n)
	if _, err := p.do(http.MethodPut, "/v1/agent/service/register", `{"Name": "exchange", "Tags": ["`+tag+`"]}`); err == nil {
		p.mu.Lock()
		p.tag = tag
		p.mu.Unlock()
	}
}

// fleeting creates a key, and deletes it.
func (p *programs) fleeting(int) {
	p.do(http.MethodPut, "/v1/kv/exchange/fleeting", "")
	p.do(http.MethodDelete, "/v1/kv/exchange/fleeting", "")
}

// check compares what is in the cluster with what the programs know. They must have stopped.
func (p *programs) check() {
	m := p.m
	m.Helper()
	_, value, err := p.read(counter)
	must(m, err)
	if n, _ := strconv.Atoi(value); n < p.counted[0] || n > p.counted[0]+p.counted[1] || n == 0 {
		m.Errorf("the counter is at %d after %d acknowledged increments, and %d that have failed", n, p.counted[0], p.counted[1])
	}
	poll(m, "the service's last tag", func() error {
		var list []struct{ ServiceTags []string }
		if err := m.client.GetJSON("/v1/catalog/service/exchange", &list); err != nil || len(list) != 1 || !slices.Equal(list[0].ServiceTags, []string{p.tag}) {
			return fmt.Errorf("%+v, not %s: %w", list, p.tag, err)
		}
		return nil
	})
	m.Logf("%d increments", p.counted[0])
}

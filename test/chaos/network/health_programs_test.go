//go:build linux && network

package network

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/sleep"
	"lictor/test/harness"
)

// programs are the users of a cluster in TestHealth, one at each agent. Unlike callers, they may fail, and only record it.
type programs struct {
	agents []*harness.Agent

	mu        sync.Mutex                   // guards the fields below
	succeeded map[*harness.Agent]time.Time // when the last good round began
	failed    map[*harness.Agent]error     // the last error
	failedAt  time.Time
}

const (
	roundPause   = time.Second
	roundTimeout = 10 * time.Second // longer than rpc_hold_timeout
	registerPath = "/v1/agent/service/register"
)

func serviceOf(a *harness.Agent) string { return "web-" + a.Name }

func definitionOf(a *harness.Agent) harness.Keys {
	return harness.Keys{"Name": serviceOf(a), "Check": harness.Keys{"CheckID": "web", "TTL": "1h", "Status": "passing"}}
}

func registerService(c *cluster, a *harness.Agent) { c.put(a, registerPath, definitionOf(a)) }

// startPrograms returns when all programs work. They run until the test ends.
func (c *cluster) startPrograms() *programs {
	p := &programs{agents: c.liveAgents(), succeeded: map[*harness.Agent]time.Time{}, failed: map[*harness.Agent]error{}}
	var running sync.WaitGroup
	c.t.Cleanup(running.Wait)
	for _, a := range p.agents {
		registerService(c, a)
		running.Go(func() {
			for sleep.For(c.t.Context(), roundPause) { // real time: the pace of the load
				begun := time.Now()
				p.record(a, begun, round(c.t.Context(), a, c.twoDatacenters))
			}
		})
	}
	c.await("the programs to work", func() error { return p.workedSince(time.Time{}) })
	return p
}

func otherDatacenter(a *harness.Agent) string {
	return map[string]string{"dc1": "dc2", "dc2": "dc1"}[a.Datacenter]
}

// round reports the result of a check, writes a key, and reads both back. Then it looks its service up in DNS. Only the output of the
// check changes: a failing check would itself change the exit status of lictor health.
func round(ctx context.Context, a *harness.Agent, twoDatacenters bool) error {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	value, key := fmt.Sprint(time.Now().UnixNano()), "/v1/kv/"+a.Name
	type pair struct{ write, read string }
	pairs := []pair{{"/v1/agent/check/pass/web?note=" + value, "/v1/health/checks/" + serviceOf(a)}, {key, key + "?raw"}}
	if twoDatacenters {
		far := key + "?dc=" + otherDatacenter(a)
		pairs = append(pairs, pair{far, far + "&raw"})
	}
	for _, p := range pairs {
		if _, _, err := a.Request(ctx, http.MethodPut, p.write, []byte(value)); err != nil {
			return fmt.Errorf("PUT %s: %w", p.write, err)
		}
	}
	for _, p := range pairs {
		if err := awaitValue(ctx, a, p.read, value); err != nil {
			return fmt.Errorf("GET %s: %w", p.read, err)
		}
	}
	reply, err := dns.ExchangeContext(ctx, new(dns.Msg).SetQuestion(serviceOf(a)+".service.consul.", dns.TypeA), a.Addr("8600"))
	if err == nil && len(reply.Answer) == 0 {
		err = errors.New("DNS lacks the service")
	}
	return err
}

func awaitValue(ctx context.Context, a *harness.Agent, path, value string) error {
	for {
		answer, _, err := a.Request(ctx, http.MethodGet, path, nil)
		if err != nil || strings.Contains(string(answer), value) {
			return err
		}
		if !sleep.For(ctx, roundPause) { // real time: the pace of the load
			return errors.New("the answer is stale")
		}
	}
}

func (p *programs) record(a *harness.Agent, begun time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.failed[a], p.failedAt = err, time.Now()
	} else {
		p.succeeded[a] = begun
	}
}

// workedSince returns an error unless each program has had a good round that began after t.
func (p *programs) workedSince(t time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range p.agents {
		if !p.succeeded[a].After(t) {
			return fmt.Errorf("the program at %s has had no success. Its last error: %v", a.Name, p.failed[a])
		}
	}
	return nil
}

// failedSince returns an error unless a program has failed after t.
func (p *programs) failedSince(t time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failedAt.Before(t) {
		return errors.New("no program has failed")
	}
	return nil
}

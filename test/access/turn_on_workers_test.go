package access

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

// worker is a program that uses an agent all the time, from an address of its own.
type worker struct {
	name  string
	agent *harness.Agent
	ip    string
	api   *api.Client // nil for a DNS client
	token atomic.Pointer[string]
	needs []string // resources of the policy that it needs
	steps atomic.Int64

	mu     sync.Mutex // guards faults
	faults []string
}

// query returns the options of a request with the program's token.
func (w *worker) query() *api.QueryOptions { return &api.QueryOptions{Token: *w.token.Load()} }

func (w *worker) write() *api.WriteOptions { return &api.WriteOptions{Token: *w.token.Load()} }

// run repeats a step. A step may fail only if the program's agent restarts meanwhile.
func (w *worker) run(ctx context.Context, step func() error) {
	for ctx.Err() == nil {
		time.Sleep(4 * harness.Pace) // real time: the pace of the load, with a few requests in a step
		up, epoch := w.agent.State()
		if !up {
			continue
		}
		err := step()
		if _, after := w.agent.State(); after != epoch || ctx.Err() != nil {
			continue
		}
		w.steps.Add(1)
		if err != nil {
			w.mu.Lock()
			w.faults = append(w.faults, time.Now().Format("15:04:05.000 ")+err.Error())
			w.mu.Unlock()
		}
	}
}

// workers are the programs of a cluster.
type workers struct {
	c      *harness.Cluster
	list   []*worker
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// startWorkers starts programs of several kinds. They have no tokens yet.
func startWorkers(t *testing.T, c *harness.Cluster, s1, c1, c2 *harness.Agent) *workers {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	all := &workers{c: c, cancel: cancel}
	t.Cleanup(func() { cancel(); all.wg.Wait() })
	writer := all.add(t, "writer", c1, `key_prefix "app/" { policy = "write" }`) // it uses another key each time
	holder := all.add(t, "holder", c1, "key", "session")
	web := all.add(t, "web", c2, "service")
	watcher := all.add(t, "watcher", s1, "service", "node")
	resolver := all.add(t, "resolver", c2)
	resolver.api = nil

	harness.Must(t, web.register())
	for _, a := range c.Agents() { // DNS may ask any server
		for _, path := range []string{"health/node/c1", "catalog/service/consul", "catalog/service/api", "catalog/service/web"} {
			harness.Await(t, a.Name+" to have "+path, func() error {
				var list []any
				if err := a.GetJSON("/v1/"+path+"?stale", &list); err != nil || len(list) == 0 {
					return fmt.Errorf("%d entries, %v", len(list), err)
				}
				return nil
			})
		}
	}
	session, _, err := holder.api.Session().Create(&api.SessionEntry{Name: "lock", TTL: "10m", NodeChecks: []string{}}, holder.write())
	harness.Must(t, err)
	if held, _, err := holder.api.KV().Acquire(&api.KVPair{Key: "lock/leader", Session: session}, holder.write()); err != nil || !held {
		t.Fatalf("the lock: %v, %v", held, err)
	}
	for w, step := range map[*worker]func() error{
		writer: writer.writeKey, holder: func() error { return holder.keepLock(session) }, web: web.keepService, watcher: watcher.watch, resolver: resolver.resolve,
	} {
		all.wg.Go(func() { w.run(ctx, step) })
	}
	return all
}

func (all *workers) add(t *testing.T, name string, a *harness.Agent, needs ...string) *worker {
	t.Helper()
	w := &worker{name: name, agent: a, ip: all.c.IP(100 + len(all.list)), needs: needs}
	w.token.Store(new(string))
	tr := &http.Transport{DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(w.ip)}}).DialContext}
	t.Cleanup(tr.CloseIdleConnections)
	var err error
	w.api, err = api.NewClient(&api.Config{Address: a.Addr(harness.HTTPPort), HttpClient: &http.Client{Transport: tr, Timeout: harness.Patience}})
	harness.Must(t, err)
	all.list = append(all.list, w)
	return w
}

// work waits until every program has done some more steps, and checks that none has failed.
func (all *workers) work(t *testing.T) {
	t.Helper()
	for _, w := range all.list {
		begin := w.steps.Load()
		harness.Await(t, w.name+" to work", func() error {
			if n := w.steps.Load() - begin; n < 5 {
				return fmt.Errorf("%d steps", n)
			}
			return nil
		})
	}
	all.check(t)
}

func (all *workers) check(t *testing.T) {
	t.Helper()
	for _, w := range all.list {
		w.mu.Lock()
		faults := w.faults
		w.mu.Unlock()
		if len(faults) > 0 {
			t.Fatalf("%s failed in %d of %d steps:\n%s", w.name, len(faults), w.steps.Load(), strings.Join(faults[:min(len(faults), 10)], "\n"))
		}
	}
}

// stop ends all programs, and checks that none has failed.
func (all *workers) stop(t *testing.T) {
	t.Helper()
	all.cancel()
	all.wg.Wait()
	all.check(t)
}

func (w *worker) writeKey() error {
	key := fmt.Sprintf("app/%d", w.steps.Load()%100)
	value := []byte(time.Now().String())
	if _, err := w.api.KV().Put(&api.KVPair{Key: key, Value: value}, w.write()); err != nil {
		return fmt.Errorf("write %s: %v", key, err)
	}
	pair, _, err := w.api.KV().Get(key, w.query())
	if err != nil || pair == nil || string(pair.Value) != string(value) {
		return fmt.Errorf("read %s: %v, %v", key, pair, err)
	}
	pairs, _, err := w.api.KV().List("app/", w.query())
	if err != nil || len(pairs) == 0 {
		return fmt.Errorf("list app/: %d keys, %v", len(pairs), err)
	}
	return nil
}

func (w *worker) keepLock(session string) error {
	if s, _, err := w.api.Session().Renew(session, w.write()); err != nil || s == nil {
		return fmt.Errorf("renew the session: %v, %v", s, err)
	}
	pair, _, err := w.api.KV().Get("lock/leader", w.query())
	if err != nil || pair == nil || pair.Session != session {
		return fmt.Errorf("the lock is lost: %v, %v", pair, err)
	}
	return nil
}

func (w *worker) register() error {
	return w.api.Agent().ServiceRegisterOpts(&api.AgentServiceRegistration{
		Name: "web", Port: 8080, Check: &api.AgentServiceCheck{CheckID: "web", TTL: "10m", Status: api.HealthPassing},
	}, api.ServiceRegisterOpts{Token: *w.token.Load()})
}

// keepService is what a program does that registers itself at each start. The agent keeps the token of
// a registration.
func (w *worker) keepService() error {
	if err := w.register(); err != nil {
		return fmt.Errorf("register web: %v", err)
	}
	if err := w.api.Agent().UpdateTTLOpts("web", "", api.HealthPassing, w.query()); err != nil {
		return fmt.Errorf("pass the check: %v", err)
	}
	return nil
}

func (w *worker) watch() error {
	services, meta, err := w.api.Catalog().Services(w.query())
	for _, name := range []string{"consul", "api", "web"} {
		if _, found := services[name]; !found || err != nil {
			return fmt.Errorf("%s is not in the list of services: %v, %v", name, services, err)
		}
	}
	wait := w.query()
	wait.WaitIndex, wait.WaitTime = meta.LastIndex, 50*time.Millisecond
	nodes, _, err := w.api.Catalog().Service("api", "", wait)
	if err != nil || len(nodes) != 1 {
		return fmt.Errorf("the service api: %d nodes, %v", len(nodes), err)
	}
	return nil
}

func (w *worker) resolve() error {
	client := &dns.Client{Timeout: 10 * time.Second, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: net.ParseIP(w.ip)}}}
	for _, name := range []string{"c1.node.consul.", "consul.service.consul."} {
		question := new(dns.Msg).SetQuestion(name, dns.TypeA)
		answer, _, err := client.Exchange(question, w.agent.Addr("8600"))
		if err != nil {
			return fmt.Errorf("resolve %s: %v", name, err)
		}
		if !slices.ContainsFunc(answer.Answer, func(rr dns.RR) bool { _, ok := rr.(*dns.A); return ok }) {
			return errors.New("no address for " + name + ": " + dns.RcodeToString[answer.Rcode])
		}
	}
	return nil
}

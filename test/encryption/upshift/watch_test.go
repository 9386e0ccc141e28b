package upshift

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/load"
)

// watch looks at a cluster twice a second while it is changed, besides the
// harness's own observer: at the WAN pool, at calls that carry marker, also to the
// other datacenter, and every two seconds at whether anything is said to be broken.
type watch struct {
	f        *fleet
	observer *harness.Observer
	load     *load.Load

	mu    sync.Mutex // guards fired
	fired []fired
}

type fired struct {
	name, dc string
	epochs   map[string]int // of the agents, when it was fired
}

// watch watches a cluster that programs use, through its first client and its first server.
func (f *fleet) watch() *watch { return f.watchWith(load.Options{}) }

// watchOutages is watch for a test in which a leader is killed or loses its quorum.
func (f *fleet) watchOutages() *watch { return f.watchWith(load.Options{Excused: load.WritesMayFail}) }

func (f *fleet) watchWith(o load.Options) *watch {
	agents := f.Agents()
	client := agents[slices.IndexFunc(agents, func(a *harness.Agent) bool { return !a.Server })]
	programs := load.StartWith(f.t, o, client, agents[0])
	w := f.watchIdle()
	w.load = programs
	return w
}

// watchIdle watches a cluster that no program uses.
func (f *fleet) watchIdle() *watch {
	w := &watch{f: f, observer: f.StartObserver()}
	agents := f.Agents()
	for i, a := range agents {
		w.observer.Watch(a, 500*time.Millisecond, "API", func(a *harness.Agent) error { return w.call(a, a) })
		if o := slices.IndexFunc(agents, func(o *harness.Agent) bool { return o.Server && o.Datacenter != a.Datacenter }); o >= 0 {
			w.observer.Watch(a, 500*time.Millisecond, "other datacenter", func(a *harness.Agent) error { return w.call(a, agents[o]) })
		}
		if a.Server {
			w.observer.Watch(a, 500*time.Millisecond, "WAN", w.wan)
		}
		if i < 2 {
			w.observer.Watch(a, 2*time.Second, "status", w.whole)
		}
	}
	return w
}

// call asks a's servers, or those of another datacenter, for a node by its name.
// A server that was just restarted has an older catalog, which is what ?stale asks
// for: then an answer is enough.
func (w *watch) call(a, node *harness.Agent) error {
	var n struct{ Node struct{ Node string } }
	err := a.GetJSON("/v1/catalog/node/"+node.Name+"?stale&dc="+node.Datacenter, &n)
	restarted := slices.ContainsFunc(w.f.Agents(), func(o *harness.Agent) bool { _, n := o.State(); return n > 1 })
	if err == nil && n.Node.Node != node.Name && !restarted {
		err = fmt.Errorf("the catalog has no %s", node.Name)
	}
	return err
}

// wan looks at the WAN pool. A server that was restarted is not one to judge by.
func (w *watch) wan(a *harness.Agent) error {
	list, err := a.Members(true)
	for _, o := range w.f.Agents() {
		if _, n := o.State(); err == nil && o.Server && n == 1 && list[o.Name+"."+o.Datacenter] != "alive" {
			err = fmt.Errorf("it sees %s as %q on the WAN", o.Name, list[o.Name+"."+o.Datacenter])
		}
	}
	return err
}

// whole asks whether anything is said to be broken, or refused, between agents that are up.
func (w *watch) whole(a *harness.Agent) error {
	var s wire.EncryptionStatus
	before := w.observer.Epochs()
	err := a.GetJSON("/v1/operator/encryption", &s)
	if after := w.observer.Epochs(); !maps.Equal(before, after) {
		return harness.ErrNoSample
	}
	s.Verdict.Damage = slices.DeleteFunc(s.Verdict.Damage, func(f wire.EncryptionFinding) bool {
		// A finding has only the address of a peer if the agent did not know its name when their gossip failed.
		return slices.ContainsFunc(w.f.Agents(), func(o *harness.Agent) bool {
			e, known := before[o.Name]
			return known && !e.Up && (o.Name == f.Node || strings.Contains(f.Why, o.Name) || strings.Contains(f.Why, " "+o.IP+" "))
		})
	})
	if err == nil && len(s.Verdict.Damage) > 0 {
		err = fmt.Errorf("it says that something is broken: %+v", s.Verdict.Damage)
	}
	return err
}

// fire sends an event from an agent.
func (w *watch) fire(t testing.TB, a *harness.Agent) {
	t.Helper()
	w.mu.Lock()
	e := fired{name: fmt.Sprintf("e%d", len(w.fired)), dc: a.Datacenter, epochs: map[string]int{}}
	for _, o := range w.f.Agents() {
		_, e.epochs[o.Name] = o.State()
	}
	w.fired = append(w.fired, e)
	w.mu.Unlock()
	if _, err := a.Do("PUT", "/v1/event/fire/"+e.name, []byte(marker)); err != nil {
		t.Errorf("an event of %s: %v", a.Name, err)
	}
}

// stop ends it, and fails t for all that went wrong and for each event that did
// not reach each agent of its datacenter once.
func (w *watch) stop(t testing.TB) {
	t.Helper()
	for _, a := range w.f.Running() {
		if err := harness.Poll(a.Name+" to have every event", func() error { return w.has(a) }); err != nil {
			t.Error(err)
		}
	}
	w.load.Stop()
	if err := w.observer.Stop(); err != nil {
		t.Error(err)
	}
}

func (w *watch) has(a *harness.Agent) error {
	var list []struct{ Name string }
	if err := a.GetJSON("/v1/event/list", &list); err != nil {
		return err
	}
	got := map[string]int{}
	for _, e := range list {
		got[e.Name]++
	}
	_, now := a.State()
	var wrong []string
	for _, e := range w.fired {
		if e.dc != a.Datacenter {
			continue
		}
		n := got[e.name]
		delete(got, e.name)
		// A restart begins with an empty list, and may hear again of what was before.
		if n > 1 || n == 0 && e.epochs[a.Name] == now {
			wrong = append(wrong, fmt.Sprintf("%s %d times", e.name, n))
		}
	}
	if len(got) > 0 {
		wrong = append(wrong, fmt.Sprintf("and of others %v", slices.Collect(maps.Keys(got))))
	}
	if len(wrong) > 0 {
		return errors.New(strings.Join(wrong, ", "))
	}
	return nil
}

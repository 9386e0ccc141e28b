package gossip

import (
	"context"
	"log"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// federation has two servers of dc1, and the only server of dc2.
type federation struct {
	t          *testing.T
	kind       Kind
	a, b, far  *Pool
	reconnects time.Duration
}

const farName = "far.dc2"

func (f *federation) config(name, dc string) Config {
	c := defaultTimers(name, true)
	c.Kind, c.Datacenter, c.Tags["dc"], c.ReconnectTimeout = f.kind, dc, dc, f.reconnects
	c.Peer = map[string]string{"dc1": "dc2", "dc2": "dc1"}[dc]
	c.SnapshotPath = filepath.Join(f.t.TempDir(), "remote.snapshot")
	return c
}

func newFederation(t *testing.T, kind Kind) *federation {
	f := &federation{t: t, kind: kind, reconnects: time.Hour}
	f.a, f.b, f.far = open(t, f.config("a", "dc1")), open(t, f.config("b", "dc1")), open(t, f.config("far", "dc2"))
	join(t, f.b, f.a)
	join(t, f.far, f.a)
	join(t, f.far, f.b)
	return f
}

// restart stops both servers of dc1, and then starts them.
func (f *federation) restart() {
	f.a.Shutdown()
	f.b.Shutdown()
	f.a, f.b = open(f.t, f.a.cfg), open(f.t, f.b.cfg)
}

// expect checks the status of the server of dc2 at both servers of dc1.
func (f *federation) expect(when string, want serf.MemberStatus) {
	f.t.Helper()
	if a, b := status(f.a, farName), status(f.b, farName); a != want || b != want {
		f.t.Fatalf("%s, the other datacenter's server is %s and %s, want %s", when, a, b, want)
	}
}

// settle waits for failure detection and a few push/pulls. It needs simulated time.
func settle() { time.Sleep(5 * time.Minute) }

// loseFar stops the server of dc2, and waits until it has failed.
func (f *federation) loseFar() {
	f.far.Shutdown()
	settle()
	f.expect("after its stop", serf.StatusFailed)
}

// returnFar starts the server of dc2 without its member list, so that only the servers of dc1 can reconnect.
func (f *federation) returnFar() {
	c := f.far.cfg
	c.SnapshotPath = ""
	f.far = open(f.t, c)
}

// replace starts a new server in place of *old, and joins it to other.
func (f *federation) replace(old **Pool, other *Pool) {
	(*old).Shutdown()
	*old = open(f.t, f.config((*old).cfg.Node+"2", "dc1"))
	join(f.t, *old, other)
}

// leaveAndReturn restarts *p after a graceful leave, and joins it to other.
func (f *federation) leaveAndReturn(p **Pool, other *Pool) {
	if err := (*p).Leave(context.Background()); err != nil {
		f.t.Fatal(err)
	}
	(*p).Shutdown()
	*p = open(f.t, (*p).cfg)
	if got := status(*p, farName); got != serf.StatusNone {
		f.t.Errorf("a server that has left lists the other datacenter's server as %s", got)
	}
	join(f.t, *p, other)
}

// waysToLoseTheList has the events after which no server of dc1 has its old member list. Each also stops the server of dc2.
var waysToLoseTheList = map[string]func(*federation){
	"a restart":                    func(f *federation) { f.loseFar(); f.restart() },
	"two restarts":                 func(f *federation) { f.loseFar(); f.restart(); f.restart() },
	"a restart before the failure": func(f *federation) { f.far.Shutdown(); f.restart() },
	"new servers":                  func(f *federation) { f.loseFar(); f.replace(&f.a, f.b); f.replace(&f.b, f.a) },
	"new servers and a restart":    func(f *federation) { f.loseFar(); f.replace(&f.a, f.b); f.replace(&f.b, f.a); f.restart() },
	"leaves, one at a time":        func(f *federation) { f.loseFar(); f.leaveAndReturn(&f.a, f.b); f.leaveAndReturn(&f.b, f.a) },
}

// What we rely on in Serf: its event delegate accepts a member that memberlist does not know.
// Why: it has no other way to list a member as failed.
func TestDatacenterThatIsDownStaysKnownUntilItEnds(t *testing.T) {
	forceLeave := func(remove func(*Pool, string) error) func(*federation) {
		return func(f *federation) {
			if err := remove(f.a, farName); err != nil {
				f.t.Fatal(err)
			}
		}
	}
	ends := map[string]struct {
		act                func(*federation)
		want, afterRestart serf.MemberStatus
	}{
		"it returns":         {(*federation).returnFar, serf.StatusAlive, serf.StatusAlive},
		"force-leave":        {forceLeave((*Pool).ForceLeave), serf.StatusLeft, serf.StatusNone},
		"force-leave -prune": {forceLeave((*Pool).Prune), serf.StatusNone, serf.StatusNone},
		"the timer, in spite of a restart": {func(f *federation) {
			time.Sleep(f.reconnects / 2)
			f.restart()
			f.expect("after half of the time", serf.StatusFailed)
			time.Sleep(f.reconnects/2 - 5*time.Minute)
		}, serf.StatusNone, serf.StatusNone},
	}
	for _, kind := range []Kind{WAN, Area} {
		for way, loseTheList := range waysToLoseTheList {
			for name, end := range ends {
				if isSample := way == "a restart" || kind == WAN && name == "force-leave -prune"; !isSample {
					continue
				}
				t.Run(kind.String()+", "+way+", "+name, func(t *testing.T) {
					simulate(t, func(t *testing.T) {
						f := newFederation(t, kind)
						loseTheList(f)
						f.expect("at once", serf.StatusFailed)
						settle()
						f.expect("later", serf.StatusFailed)
						end.act(f)
						settle()
						f.expect("at the end", end.want)
						f.restart()
						settle()
						f.expect("after another restart", end.afterRestart)
					})
				})
			}
		}
	}
}

func TestDatacenterThatHasLeftIsForgotten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFederation(t, WAN)
		if err := f.far.Leave(context.Background()); err != nil {
			t.Fatal(err)
		}
		f.far.Shutdown()
		settle()
		f.restart()
		f.expect("after a restart", serf.StatusNone)
	})
}

// A server that has missed a forced leave still lists the datacenter, but does not bring it back to the others.
func TestPrunedDatacenterDoesNotSpread(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFederation(t, WAN)
		f.loseFar()
		f.b.Shutdown()
		settle()
		if err := f.a.Prune(farName); err != nil {
			t.Fatal(err)
		}
		f.restart()
		join(t, f.b, f.a)
		if got := status(f.a, farName); got != serf.StatusNone {
			t.Errorf("the pruned server is back as %s", got)
		}
	})
}

// The file in testdata is a sample of the stored format.
func TestSavedServers(t *testing.T) {
	sample, err := os.ReadFile("testdata/remote.servers")
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		content     string
		hasSnapshot bool
		want        serf.MemberStatus
	}{
		"the sample":           {string(sample), true, serf.StatusFailed},
		"a deleted snapshot":   {string(sample), false, serf.StatusNone},
		"a damaged file":       {string(sample[:40]), true, serf.StatusNone},
		"this datacenter":      {strings.ReplaceAll(string(sample), `"dc2"`, `"dc1"`), true, serf.StatusNone},
		"no address":           {strings.ReplaceAll(string(sample), "127.0.0.9:8302", ""), true, serf.StatusNone},
		"a failure of old":     {strings.ReplaceAll(string(sample), "1999-12-31", "1999-01-01"), true, serf.StatusNone},
		"a clock that is back": {strings.ReplaceAll(string(sample), "1999-12-31", "2031-01-01"), true, serf.StatusFailed},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) { // its clock starts with the year 2000
				c := (&federation{t: t, kind: WAN}).config("a", "dc1")
				write(t, remoteServersPath(c.SnapshotPath), []byte(tc.content), 0o600)
				if tc.hasSnapshot {
					write(t, c.SnapshotPath, nil, 0o600)
				}
				p := open(t, c)
				if got := status(p, farName); got != tc.want || p.joined.first.Load() != nil {
					t.Errorf("the server is %s, want %s; the pool has met others: %t", got, tc.want, p.joined.first.Load() != nil)
				}
			})
		})
	}
}

// What we rely on in Serf: it ignores a field of a push/pull that it does not know.
// Why: it tells no member about those that have failed.
func TestPlainSerfIgnoresFailedServers(t *testing.T) {
	simulatePlain(t, func(t *testing.T) {
		f := newFederation(t, WAN)
		f.loseFar()
		conf, _ := plainConfig(t, "plain.dc1", keyA)
		conf.Tags["role"], conf.Tags["port"] = "consul", "8300"
		logged := &expect.Log{}
		conf.Logger = log.New(logged, "", 0)
		plain := startPlain(t, conf)
		if _, err := plain.Join([]string{f.a.cfg.Bind.String()}, false); err != nil || strings.Contains(logged.String(), "[ERR]") {
			t.Errorf("the join has the error %v, and the log:\n%s", err, logged)
		}
	})
}

// Without a gossip key, anyone can send this list. Each of its entries takes two bytes to send, and far more to decode.
func TestListOfFailedServersTakesLittleMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := open(t, (&federation{t: t, kind: WAN}).config("a", "dc1"))
		for _, entries := range []string{strings.Repeat("0,", 500_000), strings.Repeat("{},", 300_000), strings.Repeat("{},", 1_000_000)} {
			state := message(0, failedServersField{[]byte("[" + entries + "{}]")})
			allocated := expect.Allocated(t, func() { p.learnFailedServers(state) })
			if allocated > 16<<20 {
				t.Errorf("%d bytes made the pool allocate %d", len(state), allocated)
			}
		}
	})
}

package encryption

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// reloads is how many reloads TestReloads makes; make soak makes more.
var reloads = flag.Int("reloads", 20, "reloads of TestReloads")

// give issues a certificate of its role to every agent of a cluster.
func give(t testing.TB, c *harness.Cluster, ca *harness.CA) {
	t.Helper()
	for _, a := range c.Agents() {
		name := "client.dc1.consul"
		if a.Server {
			name = "server.dc1.consul"
		}
		harness.PutTLSFiles(t, a, harness.Issue(t, ca, name, "localhost"), ca)
	}
}

// apiClients ask an agent's API until they are stopped, as programs do that know
// both its addresses: over connections that are kept, by HTTP, and by HTTPS from
// when HTTP refuses a connection. stop says how many answers each scheme gave, and
// what failed first.
func apiClients(a *harness.Agent) (stop func() (plain, secure int64, err error)) {
	var plain, secure atomic.Int64
	var first atomic.Pointer[error]
	done := make(chan struct{})
	var wg sync.WaitGroup
	for i := range 3 {
		wg.Go(func() {
			tr := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: i == 0}
			defer tr.CloseIdleConnections()
			reused := false
			trace := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { reused = i.Reused }})
			ask := func(url string, count *atomic.Int64) error {
				req, err := http.NewRequestWithContext(trace, "GET", url+"/v1/agent/self", nil)
				if err != nil {
					return err
				}
				resp, err := (&http.Client{Transport: tr, Timeout: harness.Patience}).Do(req)
				if err != nil {
					return err
				}
				defer resp.Body.Close()
				if _, err := io.ReadAll(resp.Body); err != nil {
					return err
				}
				if resp.StatusCode != http.StatusOK {
					return errors.New(resp.Status)
				}
				count.Add(1)
				return nil
			}
			for {
				select {
				case <-done:
					return
				default:
				}
				time.Sleep(harness.Pace) // real time: the pace of the load
				err := ask("http://"+a.Addr(harness.HTTPPort), &plain)
				// A connection that the system has made as the port closes, and that nobody has
				// taken yet, is reset: that, too, is a port that is closed.
				if op, ok := errors.AsType[*net.OpError](err); ok && (op.Op == "dial" || !reused && errors.Is(err, syscall.ECONNRESET)) {
					err = ask("https://"+a.Addr(harness.HTTPSPort), &secure)
				}
				if err != nil {
					first.CompareAndSwap(nil, &err)
				}
			}
		})
	}
	return func() (int64, int64, error) {
		close(done)
		wg.Wait()
		var err error
		if p := first.Load(); p != nil {
			err = *p
		}
		return plain.Load(), secure.Load(), err
	}
}

// HTTPS is turned on and HTTP off by reload while programs use both and a command
// waits for its answer over the port that goes: no call fails.
func TestReloadHTTPSOnAndHTTPOff(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	harness.Configure(t, s, harness.Keys{"bootstrap": true})
	harness.Must(t, s.Start())
	give(t, c, ca)
	portHasClosed := func(_ string, _ time.Time, err error) bool { return errors.Is(err, syscall.ECONNRESET) } // see apiClients
	stop, programs := apiClients(s), load.StartWith(t, load.Options{Excused: portHasClosed}, s)

	harness.Reload(t, s, true, harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": 8501}}, harness.TLSFiles)
	// An answer that takes its time, and a stream that has no end.
	blocking := make(chan error, 1)
	asked := make(chan struct{})
	go func() {
		trace := httptrace.WithClientTrace(context.Background(), &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { close(asked) }})
		req, err := http.NewRequestWithContext(trace, "GET", "http://"+s.Addr(harness.HTTPPort)+"/v1/kv/none?index=1000000&wait=2s", nil)
		if err == nil {
			var resp *http.Response
			if resp, err = http.DefaultTransport.RoundTrip(req); err == nil {
				_, err = io.ReadAll(resp.Body)
				resp.Body.Close()
			}
		}
		blocking <- err
	}()
	<-asked
	monitor, err := http.Get("http://" + s.Addr(harness.HTTPPort) + "/v1/agent/monitor")
	harness.Must(t, err)
	defer monitor.Body.Close()

	harness.Configure(t, s, harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": 8501, "http": -1}}, harness.TLSFiles)
	r, err := c.OK(s.Dir, "reload", "-http-addr="+s.Addr(harness.HTTPPort))
	harness.Must(t, err)
	harness.WantMatch(t, "the answer", r.Stdout, `HTTP on `+s.Addr(harness.HTTPPort)+`: closed`)
	if conn, err := net.Dial("tcp", s.Addr(harness.HTTPPort)); err == nil {
		conn.Close()
		t.Error("the HTTP port still takes connections")
	}
	if err := <-blocking; err != nil {
		t.Errorf("the blocking query: %v", err)
	}
	io.Copy(io.Discard, bufio.NewReader(monitor.Body)) // it is cut, and not left open
	harness.Await(t, "answers by HTTPS", func() error { _, err := s.Get("/v1/agent/self"); return err })
	plain, secure, err := stop()
	if err != nil || plain == 0 || secure == 0 {
		t.Errorf("%d answers by HTTP, %d by HTTPS: %v", plain, secure, err)
	}
	programs.Stop()
	// And a restart starts where the reloads have led.
	harness.Must(t, s.Restart())
	if _, err := s.Get("/v1/agent/self"); err != nil {
		t.Error(err)
	}
}

// TLS is turned on by reload, from no certificate to the last step, in a cluster
// whose agents are at different steps meanwhile, with a restart in between, and off
// again: no call fails, nobody fails. The servers refuse what the last step forbids.
func TestReloadTurnsTLSOnAndOff(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	agents := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3"), c.AddClient("c1")}
	s1, client := agents[0], agents[3]
	base := harness.Keys{"encrypt": harness.GossipKey}
	for _, a := range agents {
		a.DefaultTimers = true
		harness.Configure(t, a, base, harness.Keys{"bootstrap_expect": 3})
		if !a.Server {
			harness.Configure(t, a, base)
		}
	}
	harness.Must(t, c.StartAll())
	writes := func() error { _, err := client.Do("PUT", "/v1/kv/a", []byte("x")); return err }
	harness.Await(t, "a leader", writes)
	give(t, c, ca)
	observer, programs := c.StartObserver(), load.Start(t, client)
	plain := hold(t, s1.Addr(harness.RPCPort), nil)

	step := func(bySignal bool, parts ...harness.Keys) {
		for _, a := range agents {
			k := harness.Keys{}
			if a.Server {
				k["bootstrap_expect"] = 3
			}
			harness.Reload(t, a, bySignal, append(parts, base, k)...)
			harness.Must(t, writes())
		}
	}
	step(false, harness.TLSFiles, harness.VerifyKeys(false, false, false))
	step(true, harness.TLSFiles, harness.VerifyKeys(true, true, true))
	wantClosed(t, "the plaintext connection", plain)
	if raw, err := net.Dial("tcp", s1.Addr(harness.RPCPort)); err != nil {
		t.Error(err)
	} else {
		raw.SetDeadline(time.Now().Add(harness.Patience))
		raw.Write(append([]byte{0}, harness.PingCall...))
		if n, _ := raw.Read(make([]byte, 1)); n > 0 {
			t.Error("a plaintext call was answered")
		}
		raw.Close()
	}
	nobody := func() error { return handshake(t, s1.Addr(harness.RPCPort), nil) }
	if nobody() == nil {
		t.Error("a caller without a certificate was answered")
	}
	harness.Must(t, agents[1].Restart())
	harness.Must(t, writes())
	for _, a := range agents {
		r, err := a.CLI(a.Dir, "info")
		harness.Must(t, err)
		harness.WantMatch(t, a.Name+"'s info", r.Stdout, `rpc = strict`)
	}
	harness.Await(t, "the client to hear that the servers speak TLS", func() error {
		list, err := client.MemberList(false)
		for _, m := range list {
			if m.Tags["role"] == "consul" && m.Tags["use_tls"] != "1" {
				return fmt.Errorf("%s does not say so", m.Name)
			}
		}
		return err
	})

	words := harness.Keys{"reload_allow_lower_security": true}
	step(false, harness.TLSFiles, words, harness.VerifyKeys(false, true, true)) // and off, in the other order
	if err := nobody(); err != nil {
		t.Errorf("verify_incoming is still on: %v", err)
	}
	step(true, harness.TLSFiles, words, harness.VerifyKeys(false, false, false))
	hold(t, s1.Addr(harness.RPCPort), nil).Close()

	programs.Stop()
	if err := observer.Stop(); err != nil {
		t.Error(err)
	}
}

// Gossip goes up the ladder by reload, from plaintext to encrypted alone, agent by
// agent, by command and by signal, with a restart in between: nobody is seen as
// left or failed, no call fails, and every event reaches everybody.
func TestReloadEncryptsGossip(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	agents := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3"), c.AddClient("c1")}
	client := agents[3]
	own := func(a *harness.Agent) harness.Keys {
		// With the default, gossip itself misses one member in fifty until the pools
		// next exchange all they know.
		k := harness.Keys{"gossip_lan": harness.Keys{"retransmit_mult": 10}}
		if a.Server {
			k["bootstrap_expect"] = 3
		}
		return k
	}
	for _, a := range agents {
		a.DefaultTimers = true
		harness.Configure(t, a, own(a))
	}
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", client.RPC)
	observer, programs := c.StartObserver(), load.Start(t, client)
	fired := 0
	fire := func(a *harness.Agent) {
		t.Helper()
		fired++
		r, err := a.CLI(a.Dir, "event", "-name", fmt.Sprintf("e%d", fired))
		harness.Must(t, err)
		if r.Code != 0 {
			t.Fatalf("event: %s", r.Stderr)
		}
	}
	first := map[*harness.Agent]int{} // the first event after a restart, which begins with an empty list
	everywhere := func() {
		t.Helper()
		for _, a := range agents {
			harness.Await(t, a.Name+" to have every event", func() error {
				var list []struct{ Name string }
				if err := a.GetJSON("/v1/event/list", &list); err != nil {
					return err
				}
				have := map[string]bool{}
				for _, e := range list {
					have[e.Name] = true
				}
				for i := first[a]; i < fired; i++ {
					if name := fmt.Sprintf("e%d", i+1); !have[name] {
						return fmt.Errorf("%s of %d is missing", name, fired)
					}
				}
				return nil
			})
		}
	}
	rungs := []string{"plain", "ready", "sending", "strict"}
	for i, flags := range []harness.Keys{
		{"encrypt_verify_incoming": false, "encrypt_verify_outgoing": false},
		{"encrypt_verify_incoming": false, "encrypt_verify_outgoing": true},
		{"encrypt_verify_incoming": true, "encrypt_verify_outgoing": true},
	} {
		for j, a := range agents {
			if j%2 == i%2 {
				harness.Reload(t, a, true, harness.Keys{"encrypt": harness.GossipKey}, flags, own(a))
			} else {
				harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey}, flags, own(a))
				out := harness.ReloadByCommand(t, a)
				harness.WantMatch(t, a.Name+"'s answer", out, `gossip LAN: `+rungs[i]+` -> `+rungs[i+1])
			}
			fire(agents[(j+1)%len(agents)])
		}
		if i == 1 {
			// An agent that starts takes an event for an old one if its sender has not heard of the last one before.
			everywhere()
			harness.Must(t, agents[2].Restart()) // a restart goes between the reloads of others
			first[agents[2]] = fired
		}
	}
	everywhere()
	programs.Stop()
	if err := observer.Stop(); err != nil {
		t.Error(err)
	}
	for _, a := range agents {
		r, err := a.CLI(a.Dir, "info")
		harness.Must(t, err)
		harness.WantMatch(t, a.Name+"'s info", r.Stdout, `gossip_lan = strict`)
	}
}

// holds counts what an agent holds: files and goroutines.
func holds(a *harness.Agent) (files, goroutines int, err error) {
	if files, err = a.Files(); err != nil {
		return 0, 0, err
	}
	r, err := a.CLI(a.Dir, "info")
	if err != nil {
		return 0, 0, err
	}
	for line := range strings.Lines(r.Stdout) {
		if n, ok := strings.CutPrefix(strings.TrimSpace(line), "goroutines = "); ok {
			goroutines, err = strconv.Atoi(n)
		}
	}
	if goroutines == 0 {
		err = fmt.Errorf("no goroutines in: %s", r.Stdout)
	}
	return files, goroutines, err
}

// Many reloads, forth and back between two configurations that differ in all that
// can be reloaded, under calls: none fails, and what is held goes back to what it
// was.
func TestReloads(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("counts open files")
	}
	cas := []*harness.CA{harness.MustCA(t, "CA"), harness.MustCA(t, "another CA")}
	c := harness.NewChecked(t)
	s, client := c.AddServer("s1"), c.AddClient("c1")
	agents := []*harness.Agent{s, client}
	states := [2][]harness.Keys{
		{harness.TLSFiles, harness.VerifyKeys(false, true, true), harness.Keys{"encrypt": harness.GossipKey, "encrypt_verify_incoming": false,
			"encrypt_verify_outgoing": false, "ports": harness.Keys{"http": 8500, "https": 8501}, "log_level": "info"}},
		{harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt_allow_plaintext": true, "log_level": "debug",
			"ports": harness.Keys{"http": 8500, "https": 8501}, "node_meta": harness.Keys{"a": "b"}}},
	}
	certs := func(i int) {
		for _, a := range agents {
			name := map[bool]string{true: "server.dc1.consul", false: "client.dc1.consul"}[a.Server]
			harness.PutTLSFiles(t, a, harness.Issue(t, cas[i], name, "localhost"), cas...)
		}
	}
	certs(0)
	words := harness.Keys{"reload_allow_lower_security": true}
	own := func(a *harness.Agent, i int) harness.Keys {
		k := harness.Keys{"bootstrap": a.Server}
		if i == 1 { // the path of a socket is short
			k["addresses"] = harness.Keys{"https": "unix://" + filepath.Join(os.TempDir(), fmt.Sprintf("lictor-%d-%s.sock", os.Getpid(), a.Name))}
		}
		return k
	}
	for _, a := range agents {
		harness.Configure(t, a, append(states[0], words, own(a, 0))...)
	}
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", client.RPC)
	turn := func(i int) {
		certs(i % 2)
		for _, a := range agents {
			harness.Configure(t, a, append(states[i%2], words, own(a, i%2))...)
			if out := harness.ReloadByCommand(t, a); !strings.Contains(out, "certificates: ") {
				t.Errorf("%s: want the reload to report its certificates, got %s", a.Name, out)
			}
		}
	}
	for i := range 4 { // what a first time makes
		turn(i + 1)
	}
	load.Start(t, client).Stop() // its stream and its cache entries stay
	type count struct{ files, goroutines int }
	before := map[string]count{}
	for _, a := range agents {
		harness.Await(t, "quiet", func() error {
			f, g, err := holds(a)
			was := before[a.Name]
			before[a.Name] = count{f, g}
			if err == nil && was != before[a.Name] {
				err = fmt.Errorf("%v, then %v", was, before[a.Name])
			}
			return err
		})
	}
	observer, programs := c.StartObserver(), load.Start(t, client)
	for i := range *reloads / 2 * 2 {
		turn(i + 1)
	}
	programs.Stop()
	if err := observer.Stop(); err != nil {
		t.Error(err)
	}
	for _, a := range agents {
		// Some come and go with connections to other agents. A leak has at least one for each reload.
		slack := *reloads - 1
		harness.Await(t, a.Name+" to hold what it held before", func() error {
			f, g, err := holds(a)
			if was := before[a.Name]; err == nil && (f > was.files+slack || g > was.goroutines+slack) {
				err = fmt.Errorf("%d files and %d goroutines, %d and %d before %d reloads", f, g, was.files, was.goroutines, *reloads)
			}
			return err
		})
		f, g, err := holds(a)
		harness.Must(t, err)
		t.Logf("%s: %d files and %d goroutines, %+v before %d reloads", a.Name, f, g, before[a.Name], *reloads)
	}
}

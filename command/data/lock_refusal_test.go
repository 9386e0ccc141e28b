//go:build unix

package data

import (
	"cmp"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

// overload says which requests an agent refuses because of a limit, and how.
type overload struct {
	refuses func(*http.Request) bool
	status  int           // 0 means 429
	delay   time.Duration // if a server refuses, the agent retries for a while before it responds
}

func isBlockingQuery(r *http.Request) bool { return r.URL.Query().Has("index") }
func isForKey(r *http.Request) bool        { return strings.HasPrefix(r.URL.Path, "/v1/kv/") }
func isKeyWrite(r *http.Request) bool      { return isForKey(r) && r.Method != http.MethodGet }
func isRenewal(r *http.Request) bool       { return strings.HasPrefix(r.URL.Path, "/v1/session/renew/") }

// overloadedKV is a fakeKV behind an agent that refuses some requests.
type overloadedKV struct {
	*fakeKV
	overload
	recovered atomic.Bool
	requests  atomic.Int64
}

func (f *overloadedKV) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.requests.Add(1)
	if f.recovered.Load() || !f.refuses(r) {
		f.fakeKV.ServeHTTP(w, r)
		return
	}
	select {
	case <-time.After(f.delay):
	case <-r.Context().Done():
	}
	http.Error(w, "rate limit exceeded", cmp.Or(f.status, http.StatusTooManyRequests))
}

// RoundTrip serves a request without a network, until the request's context ends.
func (f *overloadedKV) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Body = cmp.Or[io.ReadCloser](r.Body, http.NoBody)
	w := httptest.NewRecorder()
	if r.Context().Err() == nil {
		f.ServeHTTP(w, r)
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

// contend returns a lock or a semaphore at the prefix p with a new session, and the transport of its requests.
func (f *overloadedKV) contend(t *testing.T, o lockOptions) (l *locker, session string, transport *retryTransport) {
	t.Helper()
	transport = &retryTransport{ctx: t.Context(), next: fakeTransport(func(r *http.Request) (*http.Response, error) {
		return f.RoundTrip(r.WithContext(t.Context()))
	})}
	c := clientWith(t, transport)
	o.ttl = lockTTL
	session, err := o.createSession(c, []string{"p", "true"})
	if err == nil {
		l, err = o.newLocker(c, "p", session)
	}
	if err != nil {
		t.Fatal(err)
	}
	return l, session, transport
}

// occupy takes all slots of the prefix p. The function free releases them.
func (f *overloadedKV) occupy(limit int) (free func()) {
	if limit == 1 {
		f.put(&api.KVPair{Key: "p/.lock", Flags: api.LockFlagValue, Session: "a"})
		return func() { f.put(&api.KVPair{Key: "p/.lock", Flags: api.LockFlagValue}) }
	}
	f.put(&api.KVPair{Key: "p/a", Session: "a"})
	f.put(&api.KVPair{Key: "p/b", Session: "b"})
	f.put(&api.KVPair{Key: "p/.lock", Flags: api.SemaphoreFlagValue, Value: []byte(`{"Limit": 2, "Holders": {"a": true, "b": true}}`)})
	return func() { f.put(&api.KVPair{Key: "p/a"}) }
}

func clientWith(t *testing.T, transport http.RoundTripper) *api.Client {
	t.Helper()
	c, err := api.NewClient(&api.Config{HttpClient: &http.Client{Transport: transport}})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func isClosed(ch <-chan struct{}) bool {
	synctest.Wait()
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

var lockKinds = map[string]int{"lock": 1, "semaphore": 2} // the values of -n

// A contender waits, gets the lock, keeps it, and notices its loss, although requests are refused. -monitor-retry is 0.
func TestLockUnderOverload(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		overload
		mustRecover bool // the contender can make no progress during the overload
	}{
		"the agent refuses blocking queries": {overload: overload{refuses: isBlockingQuery}},
		"a server refuses blocking queries":  {overload: overload{refuses: isBlockingQuery, delay: 7 * time.Second}},
		"polls are refused too":              {overload{refuses: isForKey}, true},
		"the leader refuses writes":          {overload{refuses: isKeyWrite, status: http.StatusServiceUnavailable}, true},
	} {
		for kind, limit := range lockKinds {
			t.Run(name+"/"+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := &overloadedKV{fakeKV: newFakeKV(), overload: tc.overload}
					free := f.occupy(limit)
					l, session, transport := f.contend(t, lockOptions{limit: limit})
					staysOpen := func(ch <-chan struct{}, failure string) {
						t.Helper()
						f.recovered.Store(false)
						f.requests.Store(0)
						f.put(&api.KVPair{Key: "other"}) // ends a blocking query that was admitted
						time.Sleep(time.Minute)
						if isClosed(ch) {
							t.Fatal(failure)
						}
						if n := f.requests.Load(); n > 125 {
							t.Errorf("%d requests in a minute", n)
						}
					}
					closesSoon := func(ch <-chan struct{}, failure string) {
						t.Helper()
						f.recovered.Store(tc.mustRecover)
						time.Sleep(tc.delay + time.Second)
						if !isClosed(ch) {
							t.Fatal(failure)
						}
					}

					var lost <-chan struct{}
					var err error
					returned := make(chan struct{})
					go func() {
						defer close(returned)
						lost, err = l.acquire(t.Context().Done())
					}()
					staysOpen(returned, "the wait has ended while others hold the lock")
					free()
					closesSoon(returned, "the free lock was not acquired")
					if err != nil || lost == nil {
						t.Fatalf("the lock was not acquired: %v", err)
					}
					transport.suspended.Store(true)
					staysOpen(lost, "the lock was given up")
					f.destroy(session)
					closesSoon(lost, "the loss of the lock was not noticed")
				})
			})
		}
	}
}

func TestLockTimeoutUnderOverload(t *testing.T) {
	t.Parallel()
	const timeout = 2500 * time.Millisecond
	for kind, limit := range lockKinds {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &overloadedKV{fakeKV: newFakeKV(), overload: overload{refuses: isBlockingQuery, delay: time.Millisecond}}
				f.occupy(limit)
				l, _, transport := f.contend(t, lockOptions{limit: limit, timeout: timeout})
				deadline := time.Now().Add(timeout)
				transport.deadline.Store(&deadline)
				lost, err := l.acquire(nil)
				if late := time.Since(deadline); lost != nil || err != nil || late < 0 || late > f.delay {
					t.Errorf("the wait has ended %s after the timeout with %v, %v", late, lost, err)
				}
			})
		})
	}
}

func TestSessionUnderOverload(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		refusedFor time.Duration // from the creation of the session
		expires    bool
	}{
		"refused for a while":    {refusedFor: lockTTL - time.Second},
		"refused beyond the TTL": {refusedFor: lockTTL + time.Second, expires: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &overloadedKV{fakeKV: newFakeKV(), overload: overload{refuses: isRenewal}}
				_, session, _ := f.contend(t, lockOptions{limit: 1})
				created := time.Now()
				time.AfterFunc(tc.refusedFor, func() { f.recovered.Store(true) })
				expired, destroy := keepSession(clientWith(t, f), session, lockTTL)
				defer destroy()
				select {
				case <-expired.Done():
					if age := time.Since(created); !tc.expires || age != lockTTL {
						t.Errorf("the session was given up after %s", age)
					}
				case <-time.After(time.Minute):
					if tc.expires {
						t.Error("the session still counts as valid")
					}
				}
			})
		})
	}
}

// The agent answers a renewal late, because a server has refused it at first. The next renewal must still have half of the TTL.
func TestSlowRenewalsKeepTheSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &overloadedKV{fakeKV: newFakeKV(), overload: overload{refuses: func(*http.Request) bool { return false }}}
		_, session, _ := f.contend(t, lockOptions{limit: 1})
		slow := fakeTransport(func(r *http.Request) (*http.Response, error) {
			time.Sleep(lockTTL / 3)
			return f.RoundTrip(r)
		})
		expired, destroy := keepSession(clientWith(t, slow), session, lockTTL)
		defer destroy()
		time.Sleep(time.Minute)
		if isClosed(expired.Done()) {
			t.Error("the session was given up")
		}
	})
}

// Refused requests are repeated without a limit, so the end of the session must end the command.
func TestLockEndsWhenRenewalsAreRefused(t *testing.T) {
	t.Parallel()
	for kind, limit := range lockKinds {
		for state, want := range map[string]string{
			"waiting": "Lock acquisition failed: the session could not be renewed for 1.5s\n",
			"holding": "Lock lost, the child was stopped\n",
		} {
			t.Run(kind+"/"+state, func(t *testing.T) {
				t.Parallel()
				f := &overloadedKV{fakeKV: newFakeKV()}
				f.refuses = func(r *http.Request) bool { return isBlockingQuery(r) || isRenewal(r) }
				if state == "waiting" {
					f.occupy(limit)
				}
				srv := httptest.NewServer(f)
				t.Cleanup(srv.Close)
				var stderr strings.Builder
				env := &cli.Environment{
					Getenv: func(string) string { return "" }, Stdout: io.Discard, Stderr: &stderr, Defaults: cli.Addresses{HTTP: srv.URL},
				}
				_, in := lockCommand.WithEnvironment(env).NewInvocation()
				in.Args = []string{"p", "exec sleep 1000"}
				o := &lockOptions{limit: limit, shell: true, ttl: 1500 * time.Millisecond, releaseTimeout: lockTTL}
				status := o.run(t.Context(), t.Context(), in)
				// On a slow machine, the session may expire before a holder has its lock.
				if got := stderr.String(); status != 1 || got != want && !strings.Contains(got, "could not be renewed") {
					t.Errorf("status %d, errors %q, want %q", status, got, want)
				}
				if _, sessions := f.state(); len(sessions) > 0 {
					t.Errorf("left behind: %v", sessions)
				}
			})
		}
	}
}

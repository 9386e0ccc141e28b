//go:build unix

package data

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// slots is a semaphore with two slots on a fakeKV, without a network.
type slots struct {
	*testing.T
	kv      *fakeKV
	client  *api.Client
	delayed sync.Map // the paths of the keys that are in their lock delay
}

func newSlots(t *testing.T) *slots {
	s := &slots{T: t, kv: newFakeKV()}
	transport := fakeTransport(func(r *http.Request) (*http.Response, error) {
		w := httptest.NewRecorder()
		if r = r.WithContext(t.Context()); r.Body == nil {
			r.Body = http.NoBody
		}
		if _, isDelayed := s.delayed.Load(r.URL.Path); isDelayed && r.URL.Query().Has("acquire") {
			w.WriteString("false")
		} else {
			s.kv.ServeHTTP(w, r)
		}
		if err := t.Context().Err(); err != nil {
			return nil, err
		}
		return w.Result(), nil
	})
	var err error
	s.client, err = api.NewClient(&api.Config{HttpClient: &http.Client{Transport: transport}})
	s.must(err)
	return s
}

func (s *slots) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// contender returns the semaphore of the "command" or of the API "module", with a new session. It waits for at most a minute.
func (s *slots) contender(kind string) (l *locker, session string) {
	o := &lockOptions{limit: 2, name: kind, timeout: time.Minute}
	session, err := o.createSession(s.client, nil)
	s.must(err)
	if kind == "module" {
		m, err := s.client.SemaphoreOpts(&api.SemaphoreOptions{Prefix: "p", Limit: 2, Session: session})
		s.must(err)
		return &locker{m.Acquire, m.Release, m.Destroy}, session
	}
	l, err = o.newLocker(s.client, "p", session)
	s.must(err)
	return l, session
}

// hold takes a slot, which must take the given time.
func (s *slots) hold(kind string, wait time.Duration) (l *locker, session string) {
	s.Helper()
	l, session = s.contender(kind)
	begun := time.Now()
	lost, err := l.acquire(nil)
	if took := time.Since(begun); lost == nil || took < wait || took > wait+time.Second {
		s.Errorf("%s: has a slot: %t, after %s, want %s; %v", kind, lost != nil, took, wait, err)
	}
	return l, session
}

const slotDelay = 15 * time.Second

// invalidate ends a session as the servers do.
func (s *slots) invalidate(session string) {
	s.delayed.Store("/v1/kv/p/"+session, true)
	time.AfterFunc(slotDelay, func() { s.delayed.Delete("/v1/kv/p/" + session) })
	s.kv.destroy(session)
}

func TestASlotHasALockDelay(t *testing.T) {
	t.Parallel()
	for name, afterTheLoss := range map[string]func(s *slots, loser, other *locker) (wait time.Duration){
		"at once":                func(*slots, *locker, *locker) time.Duration { return slotDelay },
		"much later":             func(*slots, *locker, *locker) time.Duration { time.Sleep(time.Hour); return 0 },
		"the holder has stopped": func(s *slots, loser, _ *locker) time.Duration { s.must(loser.release()); return 0 },
		"the other slot changes hands": func(s *slots, _, other *locker) time.Duration {
			s.must(other.release())
			if err := other.destroy(); !errors.Is(err, api.ErrSemaphoreInUse) {
				s.Errorf("the cleanup forgets the delay: %v", err)
			}
			s.hold("command", 0)
			return slotDelay
		},
	} {
		for _, kind := range []string{"command", "module"} {
			t.Run(kind+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newSlots(t)
					loser, session := s.hold(kind, 0)
					other, _ := s.hold("command", 0)
					s.invalidate(session)
					s.hold("command", afterTheLoss(s, loser, other))
					if keys, _ := s.kv.state(); len(keys) != 3 {
						t.Errorf("got the keys %v, want the list and two contenders", keys)
					}
				})
			})
		}
	}
}

func TestSlotsAreSharedWithTheAPIModule(t *testing.T) {
	t.Parallel()
	for holder, waiter := range map[string]string{"command": "module", "module": "command"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSlots(t)
			first, _ := s.hold(holder, 0)
			s.hold(holder, 0)
			time.AfterFunc(20*time.Second, func() { _ = first.release() })
			s.hold(waiter, 20*time.Second)
			late, _ := s.contender("command")
			if lost, err := late.acquire(nil); lost != nil || err != nil {
				t.Errorf("a third contender: %v, %v; want a timeout", lost, err)
			}
		})
	}
}

func TestSemaphoreWithAStrangeList(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		flags          uint64
		value, wantErr string
	}{
		{api.LockFlagValue, "", "does not match semaphore use"},
		{api.SemaphoreFlagValue, `{`, "lock decoding failed"},
		{api.SemaphoreFlagValue, `{"Limit":3}`, "limit conflict (lock: 3, local: 2)"},
		{api.SemaphoreFlagValue, `{"Limit":2,"Holders":{"../other":true}}`, ""},
	} {
		f := serveKV(t)
		f.put(&api.KVPair{Key: "other"})
		f.put(&api.KVPair{Key: "p/.lock", Flags: row.flags, Value: []byte(row.value)})
		got := lock(t.Context(), f, "", "-n=2", "p", "true")
		if keys, _ := f.state(); len(keys) == 0 || !strings.Contains(got.ErrOut, row.wantErr) || (got.Status == 0) != (row.wantErr == "") {
			t.Errorf("%s: %+v, keys %v", row.value, got, keys)
		}
	}
}

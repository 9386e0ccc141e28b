//go:build linux && site

package site

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/internal/sleep"
)

// contender waits for a lock on a host, and holds it as long as it can. It calls setHeld when its work begins and ends. If it
// gives up waiting, it returns the reason.
type contender func(h *host, setHeld func(bool)) error

// lock is a lock that the host app holds, while the host docker waits for it.
type lock struct {
	holding, waiting subject
	record           *record

	mu     sync.Mutex // guards holder
	holder *host
}

func (s *site) startLocks() {
	token := s.createToken("locks", `
		key_prefix "locks/" { policy = "write" }
		session_prefix "" { policy = "write" }
		agent_prefix "" { policy = "read" }`) // only Consul's command needs the last rule
	s.startLock(commandLock, commandWaiter, s.lockCommand(token))
	s.startLock(libraryLock, libraryWaiter, s.lockLibrary(token))
}

func (s *site) startLock(holding, waiting subject, contend contender) {
	l := &lock{holding: holding, waiting: waiting, record: &s.record}
	isHeld := judge{holding, func(context.Context) error {
		if s.record.inOutage(nil) {
			return nil // without a quorum, nobody can acquire a lock that was lost
		}
		return l.checkHeld()
	}}
	s.judges = append(s.judges, isHeld)
	s.background.Go(func() { l.supervise(s.ctx, s.app, contend) })
	s.awaitJudges([]judge{isHeld})
	s.background.Go(func() { l.supervise(s.ctx, s.docker, contend) })
}

// supervise restarts a contender that has given up, as systemd would.
func (l *lock) supervise(ctx context.Context, h *host, contend contender) {
	for again := true; again; again = sleep.For(ctx, time.Second) { // real time: the supervisor's delay
		hasHeld := false
		err := contend(h, func(held bool) {
			hasHeld = true
			l.setHeld(h, held)
		})
		if hasHeld {
			l.setHeld(h, false)
		} else {
			l.record.fail(l.waiting, h, time.Now().Add(-requestTimeout), err) // its last request has begun since then
		}
	}
}

func (l *lock) setHeld(h *host, held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case held && l.holder != nil:
		l.record.failNow(exclusion, nil, fmt.Errorf("%s has become the %s, while %s is still working", h.name, l.holding, l.holder.name))
		l.holder = h
	case held:
		l.holder = h
	case l.holder == h:
		l.record.failNow(l.holding, h, fmt.Errorf("%s has lost the lock", h.name))
		l.holder = nil
	}
}

func (l *lock) checkHeld() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.holder == nil {
		return errors.New("nobody holds the lock")
	}
	return nil
}

// lockCommand runs the product's lock command, as in keys.md.
func (s *site) lockCommand(token string) contender {
	const child = `trap 'echo work ends; exit' TERM; echo work begins; while :; do sleep 1 & wait; done`
	return func(h *host, setHeld func(bool)) error {
		var stderr strings.Builder
		cmd := s.cli(s.ctx, h, token, "lock", "locks/command", child)
		cmd.Stdout, cmd.Stderr = workReports(setHeld), &stderr
		err := cmd.Run()
		return fmt.Errorf("%v: %s", err, strings.TrimSpace(stderr.String()))
	}
}

// workReports reads the output of the lock command's child.
type workReports func(held bool)

func (setHeld workReports) Write(p []byte) (int, error) {
	for line := range strings.Lines(string(p)) {
		if state, ok := strings.CutPrefix(line, "work "); ok {
			setHeld(state == "begins\n")
		}
	}
	return len(p), nil
}

// lockLibrary uses Consul's Go client, in a way that is meant to outlast an outage of the servers: the holder retries for two minutes,
// and its session lasts as long as its node is alive.
func (s *site) lockLibrary(token string) contender {
	return func(h *host, setHeld func(bool)) error {
		httpClient := h.httpClient(nil)
		httpClient.Transport = cancellingTransport{s.ctx, httpClient.Transport}
		client, err := api.NewClient(&api.Config{Address: "127.0.0.1:8500", HttpClient: httpClient, Token: token})
		if err != nil {
			return err
		}
		session, _, err := client.Session().Create(&api.SessionEntry{Name: "library"}, nil)
		if err != nil {
			return err
		}
		lock, err := client.LockOpts(&api.LockOptions{Key: "locks/library", Session: session, MonitorRetries: 60})
		if err != nil {
			return err
		}
		lost, err := lock.Lock(nil)
		if err != nil {
			return err
		}
		setHeld(true)
		select {
		case <-lost:
		case <-s.ctx.Done():
		}
		setHeld(false)
		for sleep.For(s.ctx, time.Second) { // real time: the pause between two tries
			if _, err := client.Session().Destroy(session, nil); err == nil {
				break
			}
		}
		return nil
	}
}

// cancellingTransport ends all requests with ctx, because the library's lock takes no context.
type cancellingTransport struct {
	ctx  context.Context
	next http.RoundTripper
}

func (t cancellingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	return t.next.RoundTrip(r.WithContext(t.ctx))
}

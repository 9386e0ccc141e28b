package ui

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// stream is the response to a request for live updates. It calls got with what was written before each flush.
type stream struct {
	*httptest.ResponseRecorder
	got func(events string)
}

func (s stream) Flush() {
	s.got(s.Body.String())
	s.Body.Reset()
}

// follow receives the updates of a page for a while.
func follow(t *testing.T, u *UI, page string, duration time.Duration, got func(events string)) {
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	u.ServeHTTP(stream{httptest.NewRecorder(), got}, httptest.NewRequestWithContext(ctx, "GET", "/ui/"+page+"?live=1", nil))
}

// block waits as a blocking query does, at most for limit.
func block(r *http.Request, limit time.Duration) {
	wait, _ := time.ParseDuration(r.URL.Query().Get("wait"))
	select {
	case <-r.Context().Done():
	case <-time.After(min(wait+wait/16, limit)):
	}
}

// An open page is rendered when the API has news, but not for each change of a burst. Each render comes when it was announced.
func TestHowOftenLivePagesAreRendered(t *testing.T) {
	for _, c := range []struct {
		what     string
		changes  time.Duration // the time between two changes
		cost     time.Duration // how long a render takes
		min, max int           // renders in a minute
	}{
		{"a burst", 0, 0, 120, 200}, {"no change", time.Hour, 0, 25, 31},
		{"a burst in a large cluster", 0, time.Second, 14, 16}, {"no change in a large cluster", time.Hour, time.Second, 3, 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			u, _ := pagesOf(t, nil)
			u.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				block(r, c.changes)
				w.Header().Set("X-Consul-Index", "1")
				if r.URL.Path == "/v1/internal/ui/services" && !r.URL.Query().Has("filter") {
					time.Sleep(c.cost)
				}
				fmt.Fprint(w, "null")
			})
			// The visitor leaves just before the minute ends, because a render may begin at that instant.
			renders, due := 0, time.Now().Add(c.cost)
			follow(t, u, "services", time.Minute-time.Millisecond, func(events string) {
				if renders++; time.Now().After(due) {
					t.Errorf("%s: a render is %s late", c.what, time.Since(due))
				}
				_, data, _ := strings.Cut(events, "event: alive\ndata: ")
				milliseconds, _ := strconv.Atoi(strings.TrimSpace(data))
				due = time.Now().Add(time.Duration(milliseconds) * time.Millisecond)
			})
			if renders < c.min || renders > c.max {
				t.Errorf("%s: %d renders in a minute, want %d to %d", c.what, renders, c.min, c.max)
			}
		})
	}
}

// While the servers are down, each request waits for them before it fails. That must not delay the news that they are back.
func TestEveryLivePageFollowsAnOutage(t *testing.T) {
	const begins, ends, hold = 10 * time.Second, 2 * time.Minute, 7 * time.Second
	for _, page := range []string{"", "services", "services/web", "nodes", "nodes/c1", "cluster", "keys/f/", "keys/f/a", "encryption"} {
		synctest.Test(t, func(t *testing.T) {
			u, a := pagesOf(t, twoDatacenters())
			start := time.Now()
			isDown := func() bool { return time.Since(start) >= begins && time.Since(start) < ends }
			u.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				block(r, time.Hour)
				for giveUp := time.Now().Add(hold); isDown(); time.Sleep(100 * time.Millisecond) {
					if r.Context().Err() != nil || time.Now().After(giveUp) {
						http.Error(w, "No known Consul servers", http.StatusInternalServerError)
						return
					}
				}
				a.ServeHTTP(w, r)
			})
			var healthy, shown string
			follow(t, u, page, ends+5*time.Second, func(events string) {
				if _, html, ok := strings.Cut(events, "event: message\n"); ok {
					shown, _, _ = strings.Cut(html, "\n")
				}
				if time.Since(start) < begins {
					healthy = shown
				} else if isDown() && shown == healthy {
					t.Errorf("/ui/%s claims to be current %s after the start of the outage", page, time.Since(start)-begins)
				}
			})
			if healthy == "" || shown != healthy {
				t.Errorf("/ui/%s says 5 s after the outage:\n%s", page, shown)
			}
		})
	}
}

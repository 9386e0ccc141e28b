package ui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

// writesOf counts the requests that have changed something.
func writesOf(a *api) int {
	return len(slices.DeleteFunc(slices.Clone(a.asked), func(request string) bool {
		return !strings.HasPrefix(request, "PUT ") && !strings.HasPrefix(request, "DELETE ")
	}))
}

func TestEveryFormActsOnce(t *testing.T) {
	for _, f := range everyForm {
		synctest.Test(t, func(t *testing.T) {
			u, a := guardedPages(t)
			a.answers["PUT /v1/acl/token"] = `{"AccessorID":"x","SecretID":"fresh-secret"}`
			c := &client{from: []string{far}}
			c.logIn(t, u)
			page := c.send(u, f.page, nil)
			submit := func(what string, page *httptest.ResponseRecorder, writes int) {
				t.Helper()
				w := c.follow(u, c.submit(t, u, page, f.button, f.typed))
				if got := confirmationIn(w); got != f.confirmation || writesOf(a) != writes {
					t.Errorf("%s, %s: %d writes, want %d. The page says %q", f.page, what, writesOf(a), writes, got)
				}
				if f.confirmation == "" {
					wants(t, w, "fresh-secret")
				}
			}
			submit("the first click", page, 1)
			submit("the second click", page, 1)
			submit("the same input on a new page", c.send(u, f.page, nil), 2)
			synctest.Sleep(repeatWindow)
			for range u.submissions.Range {
				t.Errorf("%s: an outcome is kept for good", f.page)
			}
		})
	}
}

// The browser abandons the first request of a double click while the servers work on it.
func TestSecondClickWaitsForTheFirst(t *testing.T) {
	u, _ := pagesOf(t, nil)
	writes, commit := make(chan struct{}, 2), make(chan struct{})
	u.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		writes <- struct{}{}
		<-commit
		w.Write([]byte("true"))
	})
	var clicks sync.WaitGroup
	click := func(ctx context.Context) {
		clicks.Go(func() {
			r := httptest.NewRequestWithContext(ctx, "POST", "/ui/keys/x", strings.NewReader("index=0&value=v&page_id=1"))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			w := httptest.NewRecorder()
			if u.ServeHTTP(w, r); w.Code != http.StatusSeeOther {
				t.Errorf("%d: %s", w.Code, w.Body)
			}
		})
	}
	first, abandon := context.WithCancel(t.Context())
	click(first)
	<-writes
	abandon()
	click(t.Context())
	close(commit)
	if clicks.Wait(); len(writes) > 0 {
		t.Error("the second click has written too")
	}
}

func TestWhatIsNotARepeat(t *testing.T) {
	u, a := guardedPages(t)
	a.answers["PUT /v1/acl/token"] = `{"AccessorID":"x","SecretID":"fresh-secret"}`
	c := &client{from: []string{far}, header: "Origin: http://agent.internal:8500"}
	c.logIn(t, u)
	page := c.send(u, "access/tokens?new=", nil)
	a.broken = "/v1/acl/token"
	wants(t, c.submit(t, u, page, "Create in", nil), "No cluster leader")
	a.broken = ""
	wants(t, c.submit(t, u, page, "Create in", nil), "fresh-secret") // a form that has failed is tried again
	c.submit(t, u, c.send(u, "access", nil), "Log out", nil)
	lacks(t, c.submit(t, u, page, "Create in", nil), "fresh-secret")
}

// A login in another tab replaces the session, and so the form token.
func TestEveryFormSurvivesAnotherLogin(t *testing.T) {
	for _, f := range everyForm {
		u, a := guardedPages(t)
		c := &client{from: []string{far}, header: "Origin: http://agent.internal:8500"}
		c.logIn(t, u)
		page := c.send(u, f.page, nil)
		c.send(u, "access", url.Values{"token": {"typed"}})
		if w := c.follow(u, c.submit(t, u, page, f.button, f.typed)); confirmationIn(w) != f.confirmation || writesOf(a) != 1 {
			t.Errorf("%s: %d writes, and status %d", f.page, writesOf(a), w.Code)
		}
	}
}

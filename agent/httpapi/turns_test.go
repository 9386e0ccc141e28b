package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"lictor/rpc"
	"lictor/test/harness/expect"
)

// Requests that need more memory together than the agent has take turns, and none is refused. They come from one address, as through
// a proxy.
func TestLargeRequestsTakeTurns(t *testing.T) {
	const callers, size, memory = 40, 400 << 10, 8 << 20
	value := strings.Repeat("x", size)
	for _, row := range []struct {
		name, method, path, body string
		chunked                  bool
	}{
		{"values", "PUT", "/v1/kv/key", value, false},
		{"values of unknown length", "PUT", "/v1/kv/key", value, true},
		{"transactions", "PUT", "/v1/txn", `[{"KV":{"Verb":"set","Key":"key","Value":"` + value + `"}}]`, false},
		{"registrations", "PUT", "/v1/catalog/register", `{"Node":"n","Address":"10.0.0.1","Check":{"CheckID":"c","Notes":"` + value + `"}}`, false},
		{"forms", "POST", "/ui/keys/key", value, false},
		{"reads", "GET", "/v1/kv/large", "", false},
		{"raw reads", "GET", "/v1/kv/large?raw", "", false},
		{"reads in a transaction", "PUT", "/v1/txn", `[{"KV":{"Verb":"get","Key":"large"}}]`, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			f := newFake(t, 1)
			f.apply(setKey("large", []byte(value)))
			budget := rpc.NewBudget(memory, memory)
			var a *API
			page := func(w http.ResponseWriter, r *http.Request) { // it calls the API, while its own form is still in memory
				write, _ := http.NewRequestWithContext(r.Context(), "PUT", "/v1/kv/key", r.Body)
				write.ContentLength, write.RemoteAddr = r.ContentLength, r.RemoteAddr
				a.serveHTTP(w, write)
			}
			a, addr := serve(t, Config{Backend: f, Memory: budget, Pages: http.HandlerFunc(page), PagesPath: "/ui/"}, false)

			// Other work has all the memory until the callers have arrived.
			other := rpc.Reservation{Budget: budget}
			must(t, other.Cover(memory))
			var requests sync.WaitGroup
			answered := make(chan error, callers)
			for range callers {
				requests.Go(func() {
					var body io.Reader = strings.NewReader(row.body)
					if row.chunked {
						body = io.MultiReader(body)
					}
					answered <- expectOK(row.method, "http://"+addr+row.path, body)
				})
			}
			expect.Eventually(t, "a request is answered or waits", func() bool { return len(answered) > 0 || budget.Queued() > 0 })
			other.Release()
			requests.Wait()
			for range callers {
				must(t, <-answered)
			}
			expect.Eventually(t, "all memory is free again", func() bool { return other.Cover(memory) == nil })
		})
	}
}

func expectOK(method, url string, body io.Reader) error {
	req, err := http.NewRequest(method, url, body)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %.200s", resp.Status, text)
	}
	return err
}

package httpapi

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit"
	"lictor/rpc"
)

// Answers that nobody reads and bodies that do not arrive use a limited part of the
// agent's memory. If there is no room, other requests wait.
func TestMemoryOfCallers(t *testing.T) {
	f := newFake(t, 1)
	f.apply(setKey("large", make([]byte, 2900<<10)))
	_, addr := serve(t, Config{Backend: f, Memory: rpc.NewBudget(16<<20, 16<<20)}, false)
	url := "http://" + addr
	ask := func(text string) net.Conn {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		c.(*net.TCPConn).SetReadBuffer(4 << 10)
		c.SetDeadline(time.Now().Add(patience))
		fmt.Fprint(c, text)
		return c
	}
	var slow []net.Conn
	lazy := func() {
		c := ask("GET /v1/kv/large HTTP/1.1\r\nHost: x\r\n\r\n")
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		slow = append(slow, c)
	}
	for range 2 {
		lazy()
	}
	another := func() (int, string) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/v1/kv/large", nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(b[:min(len(b), 300)])
	}
	if code, _ := another(); code != http.StatusOK {
		t.Errorf("a third answer: status %d", code)
	}
	lazy()
	waiting := ask("GET /v1/kv/large HTTP/1.1\r\nHost: x\r\n\r\n")
	if resp := do(t, "GET", url+"/v1/kv/?keys", ""); resp.StatusCode != http.StatusOK {
		t.Errorf("a small answer: status %d", resp.StatusCode)
	}
	put := ask(fmt.Sprintf("PUT /v1/kv/key HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n", 500<<10) + strings.Repeat("x", 500<<10))
	for _, c := range slow {
		c.Close()
	}
	if b, err := io.ReadAll(put); err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 200") {
		t.Errorf("a body that had to wait: %.100s, %v", b, err)
	}
	status := make([]byte, len("HTTP/1.1 200"))
	if _, err := io.ReadFull(waiting, status); err != nil || string(status) != "HTTP/1.1 200" {
		t.Errorf("an answer that had to wait: %s, %v", status, err)
	}
}

// Clients that announce a body and do not send it delay nobody.
func TestBodiesThatDoNotArrive(t *testing.T) {
	_, addr := serve(t, Config{Backend: newFake(t, 1), Memory: rpc.NewBudget(1<<20, 1<<20), StallTimeout: time.Hour}, false)
	for range 3 {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprintf(c, "PUT /v1/txn HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\nExpect: 100-continue\r\n\r\n", 500<<10)
		c.SetDeadline(time.Now().Add(patience))
		if _, err := io.ReadFull(c, make([]byte, len("HTTP/1.1 100"))); err != nil {
			t.Fatal(err) // the agent does not read the body
		}
	}
	if resp := do(t, "PUT", "http://"+addr+"/v1/kv/key", strings.Repeat("x", 500<<10)); resp.StatusCode != http.StatusOK {
		t.Errorf("a body that arrives: status %d", resp.StatusCode)
	}
}

// However many callers are slow to read their answers, other callers can write. Answers that are much smaller get through, too.
func TestSlowReadersHoldUpOnlyThemselves(t *testing.T) {
	t.Parallel()
	const budget = 4 << 20
	for _, size := range []int{100 << 10, 370 << 10, 750 << 10, 2 << 20} {
		synctest.Test(t, func(t *testing.T) {
			api := serveRemotely(t, Config{Memory: rpc.NewBudget(budget, budget)})
			api.backend.apply(setKey("medium", make([]byte, 40<<10)))
			for n := range 2*budget/size + 2 {
				key := fmt.Sprint("large", n)
				api.backend.apply(setKey(key, make([]byte, size)))
				fmt.Fprintf(api.dial(n, "8500"), "GET /v1/kv/%s HTTP/1.1\r\nHost: localhost\r\n\r\n", key)
				synctest.Wait()
			}
			send := api.connectWithBodies(200, false)
			for _, value := range []int{4 << 10, 100 << 10, 500 << 10} {
				if got := send("PUT", "/v1/kv/key", strings.NewReader(strings.Repeat("x", value))); !strings.HasPrefix(got(), "200 ") {
					t.Errorf("beside answers of %d KiB, a write of %d KiB: %.100s", size>>10, value>>10, got())
				}
			}
			if got := send("GET", "/v1/kv/medium", nil); !strings.HasPrefix(got(), "200 ") {
				t.Errorf("beside answers of %d KiB, a smaller answer: %.100s", size>>10, got())
			}
		})
	}
}

// The bodies on an HTTP/2 connection share one flow-control window, so a body that waited for memory would stall all others. Each gets its
// answer at once, and is refused only while memory is short.
func TestInterleavedBodies(t *testing.T) {
	t.Parallel()
	const budget, bodies, size = 2 << 20, 40, 400 << 10
	for _, isShort := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			fits := func(n int64) bool { return !isShort || n < budget/8 }
			api := serveRemotely(t, Config{Memory: rpc.NewBudget(budget, budget).Within(fits)})
			send := api.connectWithBodies(1, true)
			send("GET", shortPath, nil)()
			var answers []func() string
			for range bodies {
				answers = append(answers, send("PUT", "/v1/kv/key", &pacedBody{size}))
			}
			time.Sleep(time.Second)
			refused := 0
			for _, answer := range answers {
				switch got := answer(); {
				case strings.HasPrefix(got, "429 ") && isShort:
					refused++
				case !strings.HasPrefix(got, "200 "):
					t.Fatalf("memory is short: %t; a body gets %.100s", isShort, got)
				}
			}
			if refused == bodies || (refused > 0) != isShort || api.reports(limit.Memory) != refused {
				t.Errorf("memory is short: %t; %d bodies are refused, %d refusals reported", isShort, refused, api.reports(limit.Memory))
			}
		})
	}
}

// pacedBody has 16 KiB ready in each millisecond.
type pacedBody struct{ left int }

func (b *pacedBody) Read(p []byte) (int, error) {
	time.Sleep(time.Millisecond)
	n := min(len(p), b.left, 16<<10)
	if b.left -= n; b.left == 0 {
		return n, io.EOF
	}
	return n, nil
}

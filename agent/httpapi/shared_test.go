package httpapi

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/test/harness/expect"
)

// Many callers wait for the same large list. They share one question to the servers and one answer, and each
// waits for as long as it wants.
func TestCallersShareLargeAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{MaxQueryTime: time.Hour})
		index := fmt.Sprint(f.apply(setKey("k/large", make([]byte, 3*reads.LargeAnswer))))
		const path = "/v1/kv/k?recurse"
		serveOne(t, a, path) // the agent notices that the answer is large
		if !a.env.Servers.Sharer.IsLarge("/v1/kv/k") {
			t.Fatal("the answer does not count as large")
		}
		before := f.count("KVS.List")

		var callers sync.WaitGroup
		begin, timeouts := time.Now(), 0
		var mu sync.Mutex // guards timeouts
		wait := func(query string, least, most time.Duration) {
			callers.Go(func() {
				resp := serveOne(t, a, path+query)
				body, _ := io.ReadAll(resp.Body)
				if took := time.Since(begin); resp.StatusCode != 200 || !strings.Contains(string(body), "k/large") || took < least || took > most {
					t.Errorf("%s: %s with %d bytes after %s, want %s to %s", query, resp.Status, len(body), took, least, most)
				}
				if resp.Header.Get("X-Consul-Index") == index {
					mu.Lock()
					timeouts++
					mu.Unlock()
				}
			})
		}
		for range 50 {
			wait("&wait=10m&index="+index, time.Minute, time.Minute)
		}
		wait("&wait=10s&index="+index, 10*time.Second, 11*time.Second)
		synctest.Wait()
		if n := f.count("KVS.List") - before; n != 1 {
			t.Errorf("the servers were asked %d times, want once", n)
		}
		time.Sleep(time.Minute)
		next := fmt.Sprint(f.change())
		callers.Wait()
		if timeouts != 1 {
			t.Errorf("%d callers got the old index, want the one that waited for ten seconds", timeouts)
		}

		// Nothing changes. Somebody who came later waits for longer.
		begin = time.Now()
		wait("&wait=1m&index="+next, time.Minute, 64*time.Second)
		synctest.Wait()
		time.Sleep(30 * time.Second)
		wait("&wait=2m&index="+next, 150*time.Second, 158*time.Second)
		callers.Wait()
	})
}

// The client whose request asks the servers hangs up. The others still get their answer.
func TestSharedAnswerWithoutItsFirstCaller(t *testing.T) {
	f := newFake(t, 1)
	index := fmt.Sprint(f.apply(setKey("k/large", make([]byte, 3*reads.LargeAnswer))))
	_, addr := serve(t, Config{Backend: f, Data: Data{MaxQueryTime: time.Hour}}, false)
	do(t, "GET", "http://"+addr+"/v1/kv/k?recurse", "")
	waiting := func(want int) {
		t.Helper()
		expect.Eventually(t, fmt.Sprint(want, " calls wait"), func() bool { return f.waits() == want })
	}
	first := dialAndSend(t, addr, "GET /v1/kv/k?recurse&index="+index+" HTTP/1.1\r\nHost: x\r\n\r\n")
	waiting(1)
	second := dialAndSend(t, addr, "GET /v1/kv/k?recurse&index="+index+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
	before := f.count("KVS.List")
	first.Close()
	expect.Eventually(t, "the second caller asks the servers", func() bool { return f.count("KVS.List") > before })
	waiting(1)
	f.change()
	if b, err := io.ReadAll(second); err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 200") || !strings.Contains(string(b), "k/large") {
		t.Errorf("%.200s, %v", b, err)
	}
}

func dialAndSend(t *testing.T, addr, text string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(c, text); err != nil {
		t.Fatal(err)
	}
	return c
}

// All places for encoding large answers are taken. A small answer does not wait for them.
func TestSmallAnswersDoNotWait(t *testing.T) {
	a, f := cachedAPI(t, Data{})
	f.apply(setKey("small", []byte("v")))
	for range cap(a.env.Servers.Encoders) {
		a.env.Servers.Encoders <- struct{}{}
	}
	if resp := serveOne(t, a, "/v1/kv/small"); resp.StatusCode != 200 {
		t.Error(resp.Status)
	}
	if resp := serveOne(t, a, "/v1/catalog/nodes"); resp.StatusCode != 200 {
		t.Error(resp.Status)
	}
}

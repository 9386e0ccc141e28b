package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/test/harness/expect"
)

// Callers follow something that changes every 2 ms. A few hear of each change. Many are paced, whatever they ask for
// and whatever their tokens are, and all get the last state.
func TestLargeGroupsArePaced(t *testing.T) {
	const changes, every, many = 50, 2 * time.Millisecond, 3 * reads.SmallGroup
	for _, row := range []struct {
		path    string // a format for the number of the caller
		callers int
	}{
		{"/v1/health/service/web?n=%d", reads.SmallGroup},
		{"/v1/health/service/web?n=%d", many},
		{"/v1/health/service/web?consistent&n=%d", many},
		{"/v1/health/service/web?token=%d", many},
		{"/v1/catalog/service/web?cached&n=%d", many},
		{"/v1/catalog/nodes?filter=Node!=n%d", many},
		{"/v1/kv/k?recurse&n=%d", many},
		{"/v1/kv/k/changes?raw&n=%d", many},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, f := cachedAPI(t, Data{})
			first := f.change()
			last := first + changes
			var answers atomic.Int64
			var callers sync.WaitGroup
			for i := range row.callers {
				callers.Go(func() {
					for index := first; index != last; answers.Add(1) {
						resp := serveOne(t, a, fmt.Sprintf(row.path+"&index=%d", i, index))
						if index, _ = strconv.ParseUint(resp.Header.Get("X-Consul-Index"), 10, 64); resp.StatusCode != 200 {
							t.Errorf("%s: %s", row.path, resp.Status)
							return
						}
					}
				})
			}
			for range changes {
				time.Sleep(every)
				f.change()
			}
			end := time.Now()
			callers.Wait()
			each := int(answers.Load()) / row.callers
			if late := time.Since(end); late > many*reads.PausePerCaller || row.callers == many && each > changes/5 || row.callers < many && (each != changes || late > 0) {
				t.Errorf("%d callers of %s: %d answers for each, the last one %s after the change", row.callers, row.path, each, late)
			}
			time.Sleep(reads.MaxPause)
			synctest.Wait()
			path, _, _ := strings.Cut(row.path, "?")
			if _, kept := a.env.Servers.Pacer.Callers(path); kept {
				t.Errorf("%s: the group is not forgotten", row.path)
			}
		})
	}
}

// A large group that is waiting hears of a change at once. Those who have the same token and parameters share one call.
func TestLargeGroupsShareCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		const method, groups = "Health.ServiceNodes", 3
		index := f.change()
		var callers sync.WaitGroup
		ask := func(n int, query string) {
			for range n {
				callers.Go(func() {
					if resp := serveOne(t, a, fmt.Sprintf("/v1/health/service/web?index=%d&%s", index, query)); resp.Header.Get("X-Consul-Index") != fmt.Sprint(index+1) {
						body, _ := io.ReadAll(resp.Body)
						t.Errorf("%s: %v, %s", query, resp.Header, body)
					}
				})
			}
			synctest.Wait()
		}
		ask(reads.SmallGroup, "token=first")
		ask(20, "token=one")
		ask(20, "token=one&passing")
		ask(20, "token=two")
		time.Sleep(reads.MaxPause)
		if n := f.count(method) - reads.SmallGroup; n != groups {
			t.Errorf("%d calls for %d different requests", n, groups)
		}
		changed := time.Now()
		f.change()
		if callers.Wait(); time.Since(changed) > 0 {
			t.Errorf("answered after %s", time.Since(changed))
		}
	})
}

// A consistent read does not take the result of a call that began before it.
func TestSharedConsistentReadIsFresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		path := fmt.Sprint("/v1/kv/k?recurse&consistent&index=", f.apply(setKey("k", make([]byte, reads.LargeAnswer))))
		serveOne(t, a, "/v1/kv/k")
		for range cap(a.env.Servers.Encoders) { // an answer that is read from the servers stays on its way
			a.env.Servers.Encoders <- struct{}{}
		}
		f.apply(setKey("k", make([]byte, 2*reads.SmallWeight<<10)))
		var callers sync.WaitGroup
		for range 2 {
			want := fmt.Sprint(f.change())
			callers.Go(func() {
				if got := serveOne(t, a, path).Header.Get("X-Consul-Index"); got != want {
					t.Errorf("index %s, want %s", got, want)
				}
			})
			synctest.Wait()
		}
		<-a.env.Servers.Encoders
		callers.Wait()
	})
}

// The requests of a large group are parked while they are held, also if the view could answer them at once.
func TestPacedRequestsAreParked(t *testing.T) {
	t.Parallel()
	v := viewing(t, Config{})
	const path, others = "/v1/health/service/web", reads.SmallGroup + 1
	pacer := v.listener.api.env.Servers.Pacer
	var endPause func()
	pacer.AfterFunc = func(_ time.Duration, end func()) { endPause = end }
	for range others { // the last of them begins a pause
		pacer.Enter(path)
	}
	holds := func(n int) func() bool {
		return func() bool {
			callers, _ := pacer.Callers(path)
			return callers == others+n && v.listener.Running() == 0
		}
	}
	behind, current := v.dial(), v.dial()
	behind.ask(6, "1m")
	current.ask(7, "1m")
	expect.Eventually(t, "two parked requests", holds(2))
	v.set(8)
	hasty := v.dial()
	expect.Eventually(t, "the change", func() bool {
		hasty.ask(7, "1s") // too short for a pause
		resp, err := http.ReadResponse(hasty.answers, nil)
		must(t, err)
		defer resp.Body.Close()
		return resp.Header.Get("X-Consul-Index") == "8"
	})
	endPause()
	behind.want("8")
	current.want("8")
	expect.Eventually(t, "that both have left", holds(0))
}

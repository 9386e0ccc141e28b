package load

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// What the long queries wait for: finish gives the service another tag, and the lock other flags.
const (
	firstTag  = "running"
	lastTag   = "finished"
	lastFlags = "1"
)

// start starts all callers.
func (u *user) start() {
	u.repeat(pace, u.counter())
	u.repeat(5*pace, u.timed(Renewal, func() error {
		_, err := u.do(http.MethodPut, "/v1/session/renew/"+u.session+"?", "")
		return err
	}))
	u.repeat(deadlineEvery, u.deadlines())
	if !u.o.NoDNS {
		u.repeat(pace, u.timed(Lookup, func() error { return u.judge("DNS", u.name, u.lookUp) }))
	}
	if u.o.Timed {
		u.startTimed()
	}
	u.callers.Go(u.watch)
	for _, consistency := range []string{"", "stale", "consistent"} {
		u.sleepOn(u.key("lock")+consistency, u.session, `"Flags":`+lastFlags)
	}
	u.sleepOn("/v1/health/service/"+u.name+"?", u.name, lastTag) // a client agent answers from a stream
	u.sleepOn("/v1/catalog/service/"+u.name+"?cached", u.name, lastTag)
}

// repeat runs a caller that pauses after each round.
func (u *user) repeat(pause time.Duration, round func()) {
	u.callers.Go(func() {
		for round(); u.sleep(pause); {
			round()
		}
	})
}

// counter returns a caller that raises a number and reads it back. Each write has the index of the one before, so it is refused
// if it is sent twice, or if the one before was lost.
func (u *user) counter() func() {
	var n int64
	var index uint64
	unsure := false // a request has failed, so the key may have another index
	return func() {
		n++
		value := strconv.FormatInt(n, 10)
		put, err := u.do(http.MethodPut, fmt.Sprintf("%scas=%d", u.key("counter"), index), value)
		if err != nil {
			unsure = true
			return
		}
		stored := put.body == "true"
		if stored {
			u.written.Store(n)
		} else if !unsure {
			u.t.Errorf("%s: write %d was refused: it was sent twice, or the one before is lost", u.agent.Name, n)
		}
		query := "raw"
		if n%2 == 1 || u.o.WithConsul {
			query += "&consistent"
		}
		got, err := u.do(http.MethodGet, u.key("counter")+query, "")
		if unsure = err != nil || !stored; err != nil {
			return
		}
		if index = got.index; got.body == "" {
			index = 0
		}
		if stored && got.body != value {
			u.t.Errorf("%s: the counter is %q after the write of %s", u.agent.Name, got.body, value)
		}
		if stored {
			u.rounds.Add(1)
		}
	}
}

// follow repeats a blocking query with a long wait, until seen returns false or the load ends.
func (u *user) follow(path string, seen func(answer) bool) {
	for index := uint64(0); ; {
		got, err := u.do(http.MethodGet, fmt.Sprintf("%s&wait=10m&index=%d", path, index), "")
		if err == nil && !seen(got) {
			return
		}
		if err == nil {
			index = got.index
		}
		if !u.sleep(harness.Pace) {
			return
		}
	}
}

// watch follows the counter, which must never go back.
func (u *user) watch() {
	u.follow(u.key("counter")+"raw", func(got answer) bool {
		n, _ := strconv.ParseInt(got.body, 10, 64)
		if before := u.watched.Swap(n); n < before {
			u.t.Errorf("%s: the watch has seen %d after %d", u.agent.Name, n, before)
		}
		return true
	})
}

// sleepOn starts a long query that ends when its answer contains last. Once an answer has had kept, all later ones must have it.
func (u *user) sleepOn(path, kept, last string) {
	u.sleeping.Add(1)
	u.callers.Go(func() {
		defer u.sleeping.Add(-1)
		var since uint64 // index of the first answer with kept; a stale answer may be older
		u.follow(path, func(got answer) bool {
			switch {
			case strings.Contains(got.body, kept):
				since = cmp.Or(since, got.index)
			case since > 0 && got.index >= since:
				u.fail(time.Now(), "%s: %s has lost %s: %s", u.agent.Name, path, kept, got.body)
				return false
			}
			return !strings.Contains(got.body, last)
		})
	})
}

// lookUp asks DNS for the service.
func (u *user) lookUp() error {
	name := fmt.Sprintf("%s.service.%s.consul.", u.name, cmp.Or(u.o.Datacenter, u.agent.Datacenter))
	client := &dns.Client{Timeout: harness.Patience / 6}
	reply, _, err := client.ExchangeContext(u.ctx, new(dns.Msg).SetQuestion(name, dns.TypeA), u.agent.Addr("8600"))
	if err == nil && len(reply.Answer) != 1 {
		return fmt.Errorf("%s with %d records", dns.RcodeToString[reply.Rcode], len(reply.Answer))
	}
	return err
}

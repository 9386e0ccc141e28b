package load

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"
)

// With Options.Timed, the load notes when each kind of caller has success. A waiting caller has success when it hears of a change, so
// a writer changes a key and a service all the time. Both have the beat: the time at which that write began.

// Kind is a kind of caller. None of them has a timeout of its own, except for DNS.
type Kind string

// The kinds of callers.
const (
	Write      Kind = "write"
	Read       Kind = "read"
	Renewal    Kind = "renewal of the lock"
	Lookup     Kind = "DNS"
	Query      Kind = "blocking query"
	StaleQuery Kind = "stale blocking query"
	Stream     Kind = "stream"
)

// Kinds has all kinds of callers.
var Kinds = []Kind{Write, Read, Renewal, Lookup, Query, StaleQuery, Stream}

// success is a request that was answered. For a waiting caller, begun is the time of the write that it has heard of.
type success struct {
	kind         Kind
	begun, ended time.Time
}

// successes are those of one user, in the order in which they ended.
type successes struct {
	mu   sync.Mutex // guards list
	list []success
}

func (s *successes) add(kind Kind, begun time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = append(s.list, success{kind, begun, time.Now()})
}

// endedAfter returns the successes of a kind that ended after a time.
func (s *successes) endedAfter(kind Kind, since time.Time) []success {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.list), func(one success) bool { return one.kind != kind || !one.ended.After(since) })
}

// timed returns a round of a caller that notes the success of request.
func (u *user) timed(kind Kind, request func() error) func() {
	return func() {
		begun := time.Now()
		if request() == nil {
			u.successes.add(kind, begun)
		}
	}
}

var beatInAnswer = regexp.MustCompile(`"(?:Flags":|beat-)(\d+)`)

// startTimed starts the callers that only a timed load has.
func (u *user) startTimed() {
	u.repeat(pace, func() { u.callers.Go(u.beat) })
	u.repeat(pace, u.timed(Write, func() error {
		_, err := u.do(http.MethodPut, u.key("timed"), "")
		return err
	}))
	u.repeat(pace, u.timed(Read, func() error {
		_, err := u.do(http.MethodGet, u.key("beat"), "")
		return err
	}))
	paths := map[Kind]string{Query: u.key("beat"), StaleQuery: u.key("beat") + "stale", Stream: "/v1/health/service/" + u.name + "-changing?"}
	for kind, path := range paths {
		u.callers.Go(func() { u.followBeat(kind, path) })
	}
}

// beatTimeout limits how many beats are on their way.
const beatTimeout = 5 * time.Second

// beat changes the key and the service. Beats do not wait for each other and may fail, so that one write which hangs does not count
// against the waiting callers.
func (u *user) beat() {
	const form = `[{"KV": {"Verb": "set", "Key": "%[1]s/beat", "Flags": %[2]d}},
		{"Service": {"Verb": "set", "Node": %[1]q, "Service": {"ID": "beat", "Service": "%[1]s-changing", "Tags": ["beat-%[2]d"]}}}]`
	ctx, cancel := context.WithTimeout(u.ctx, beatTimeout)
	defer cancel()
	path := "/v1/txn?dc=" + cmp.Or(u.o.Datacenter, u.agent.Datacenter)
	u.agent.Request(ctx, http.MethodPut, path, fmt.Appendf(nil, form, u.name, time.Now().UnixMicro()))
}

// followBeat notes a success for each answer with a newer beat.
func (u *user) followBeat(kind Kind, path string) {
	var last int64
	u.follow(path, func(got answer) bool {
		m := beatInAnswer.FindStringSubmatch(got.body)
		if m == nil {
			return true
		}
		beat, _ := strconv.ParseInt(m[1], 10, 64)
		if beat > last {
			last = beat
			u.successes.add(kind, time.UnixMicro(beat))
		}
		return true
	})
}

// Stalled returns an error that names the callers of a timed load which have had no success with a request that began after since.
func (l *Load) Stalled(since time.Time) error {
	var stalled []string
	for _, u := range l.users {
		for _, kind := range Kinds {
			if !slices.ContainsFunc(u.successes.endedAfter(kind, since), func(s success) bool { return s.begun.After(since) }) {
				stalled = append(stalled, fmt.Sprintf("%s at %s", kind, u.agent.Name))
			}
		}
	}
	if len(stalled) > 0 {
		return fmt.Errorf("no success yet: %q", stalled)
	}
	return nil
}

// Gap returns the longest time between since and now in which a caller of one of these kinds had no success. It includes the
// caller's pause between two rounds.
func (l *Load) Gap(since time.Time, kinds ...Kind) (longest time.Duration) {
	for _, u := range l.users {
		for _, kind := range kinds {
			last := since
			for _, s := range u.successes.endedAfter(kind, since) {
				longest, last = max(longest, s.ended.Sub(last)), s.ended
			}
			longest = max(longest, time.Since(last))
		}
	}
	return longest
}

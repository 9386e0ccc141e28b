//go:build linux && site

package site

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

const (
	// settleTimeout is how long the programs may take to learn of a change. The slowest case is a lock whose holder has given up: its
	// session expires after up to 30 seconds, and the lock delay adds 15.
	settleTimeout = 75 * time.Second
	// requestTimeout is longer than rpc_hold_timeout, so that the agent's own error arrives.
	requestTimeout = 15 * time.Second
	// pace is the pause between two requests of a probe, and between two checks of a judge.
	pace = 250 * time.Millisecond
)

// judge says whether a program has caught up with the state of the site.
type judge struct {
	subject subject
	check   func(context.Context) error
}

func (s *site) addJudge(what subject, check func(context.Context) error) {
	s.judges = append(s.judges, judge{what, check})
}

// probe is a user who sends one kind of request all the time. Each error is a failure.
type probe struct {
	subject subject
	via     *host
	request func(context.Context) error

	succeeded atomic.Int64 // when the last successful request began, in nanoseconds
	sent      atomic.Int64 // counts the requests of the running step
}

func (s *site) addProbe(what subject, via *host, request func(context.Context) error) {
	s.probes = append(s.probes, &probe{subject: what, via: via, request: request})
}

// lister asks a program for the addresses of the instances that it uses.
type lister func(context.Context) ([]string, error)

// addInstanceJudge requires a program to use exactly the live instances after each change.
func (s *site) addInstanceJudge(what subject, list lister) {
	s.addJudge(what, func(ctx context.Context) error {
		used, err := list(ctx)
		if err != nil {
			return err
		}
		return s.fleet.compare(used)
	})
}

// watchInstances is addInstanceJudge, and also requires the program to be right at all times about the instances that are not
// changing. An error of list is a failure of requests, and a wrong list is a failure of instances.
func (s *site) watchInstances(instances, requests subject, via *host, list lister) {
	s.addInstanceJudge(instances, list)
	s.addProbe(requests, via, func(ctx context.Context) error {
		begin := time.Now()
		_, before := s.fleet.snapshot()
		used, err := list(ctx)
		if err != nil {
			return err
		}
		_, unchanged := s.fleet.snapshot()
		maps.DeleteFunc(unchanged, func(address string, live bool) bool {
			wasLive, wasSettled := before[address]
			return !wasSettled || wasLive != live
		})
		if err := compareUse(unchanged, used); err != nil {
			s.record.fail(instances, via, begin, err)
		}
		return nil
	})
}

func (s *site) startProbes() {
	for _, p := range s.probes {
		s.background.Go(func() {
			for sleep.For(s.ctx, pace) { // real time: the pace of the load
				begin := time.Now()
				if err := s.withTimeout(p.request); err != nil {
					s.record.fail(p.subject, p.via, begin, err)
				} else {
					p.succeeded.Store(begin.UnixNano())
				}
				p.sent.Add(1)
			}
		})
	}
}

func (s *site) withTimeout(request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	return request(ctx)
}

// settle waits until each judge has been satisfied, and ends the step if that takes too long.
func (s *site) settle() {
	s.t.Helper()
	s.awaitJudges(s.judges)
	s.fleet.markSettled()
}

// awaitProbes waits until each probe has had success with a new request. No earlier request is then under way.
func (s *site) awaitProbes() {
	s.t.Helper()
	now := time.Now().UnixNano()
	var judges []judge
	for _, p := range s.probes {
		judges = append(judges, judge{p.subject, func(context.Context) error {
			if p.succeeded.Load() < now {
				return errors.New("no request succeeds")
			}
			return nil
		}})
	}
	s.awaitJudges(judges)
}

func (s *site) awaitJudges(judges []judge) {
	s.t.Helper()
	deadline := time.Now().Add(settleTimeout)
	for _, j := range judges {
		for s.withTimeout(j.check) != nil {
			if time.Now().After(deadline) {
				s.t.Fatalf("%s: not as expected after %s. The judges say:\n%s", j.subject, settleTimeout, s.opinions(judges))
			}
			time.Sleep(pace) // real time: the pause between two looks
		}
	}
}

// opinions returns a line for each judge.
func (s *site) opinions(judges []judge) string {
	var text strings.Builder
	for _, j := range judges {
		opinion := "as expected"
		if err := s.withTimeout(j.check); err != nil {
			opinion = err.Error()
		}
		fmt.Fprintf(&text, "%s: %s\n", j.subject, opinion)
	}
	return text.String()
}

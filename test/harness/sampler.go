package harness

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// ErrNoSample is the result of a check that does not apply at the moment, for example because the test has stopped the agent.
var ErrNoSample = errors.New("no sample")

// maxListedFaults limits the length of a message.
const maxListedFaults = 20

// Sampler repeats checks that must never fail. It discards a failure that a busy machine can explain (see Busy). Such a check must pass
// again, unless it no longer applies. A discarded sample is not counted, so it never helps a test to pass.
type Sampler struct {
	t        testing.TB
	busy     func(since time.Time) bool
	stopping chan struct{}
	checks   sync.WaitGroup

	mu        sync.Mutex     // guards the fields below
	judged    map[string]int // the number of samples of each kind, without the discarded ones
	faults    []string
	discarded []string
}

// NewSampler returns a sampler without checks. The test must call Stop once.
func NewSampler(t testing.TB) *Sampler {
	return &Sampler{t: t, busy: Busy, stopping: make(chan struct{}), judged: map[string]int{}}
}

// Every calls check at an interval until Stop. Several checks can be of one kind, such as the same request to different agents.
// If the test ends before the check has a sample, Stop takes one.
func (s *Sampler) Every(interval time.Duration, kind string, check func() error) {
	s.count(kind, 0)
	s.checks.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		last := ErrNoSample // the result of the last sample that applied
		for {
			select {
			case <-s.stopping:
				s.finish(kind, check, last)
				return
			case <-tick.C:
			}
			err := s.sample(check)
			if err == nil {
				s.count(kind, 1)
			}
			if !errors.Is(err, ErrNoSample) {
				last = err
			}
		}
	})
}

// sample calls check once. It returns nil if the result could be judged, as a success or as a fault, and otherwise the error of check.
func (s *Sampler) sample(check func() error) (unjudged error) {
	begin := time.Now()
	err := check()
	switch {
	case err == nil, errors.Is(err, ErrNoSample):
		return err
	case s.busy(begin):
		s.record(&s.discarded, err)
		return err
	default:
		s.record(&s.faults, err)
		return nil
	}
}

// finish repeats a check whose last sample is missing or was discarded, until it passes, or fails on a quiet machine. A failure that lasts
// for Patience is a fault on any machine. A success after Stop does not make up for samples that were discarded before.
func (s *Sampler) finish(kind string, check func() error, last error) {
	if last == nil {
		return
	}
	hadNoSample := errors.Is(last, ErrNoSample)
	err := Poll("a failure on a busy machine to end", func() error {
		if len(s.Faults()) > 0 {
			return nil // the test fails anyway
		}
		err := s.sample(check)
		if err == nil && hadNoSample {
			s.count(kind, 1)
		}
		if errors.Is(err, ErrNoSample) {
			return nil
		}
		return err
	})
	if err != nil {
		s.record(&s.faults, err)
	}
}

func (s *Sampler) count(kind string, samples int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.judged[kind] += samples
}

func (s *Sampler) record(list *[]string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	*list = append(*list, time.Now().Format("15:04:05.000 ")+err.Error())
}

// Faults returns the faults until now.
func (s *Sampler) Faults() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.faults)
}

// HasSamples returns an error unless a sample of each kind was judged.
func (s *Sampler) HasSamples() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for kind, samples := range s.judged {
		if samples == 0 {
			return fmt.Errorf("no sample of the kind %q was judged, and %d were discarded in all", kind, len(s.discarded))
		}
	}
	return nil
}

// Stop ends the checks, and logs what was judged and discarded. It returns an error if there was a fault, or a kind without samples.
func (s *Sampler) Stop() error {
	s.t.Helper()
	close(s.stopping)
	s.checks.Wait()
	s.t.Logf("judged samples: %v", s.judged)
	if len(s.discarded) > 0 {
		s.t.Logf("the machine was too busy to judge %s", listFailures(s.discarded))
	}
	if len(s.faults) > 0 {
		return errors.New(listFailures(s.faults))
	}
	return s.HasSamples()
}

func listFailures(all []string) string {
	return fmt.Sprintf("%d failed samples:\n%s", len(all), strings.Join(all[:min(len(all), maxListedFaults)], "\n"))
}

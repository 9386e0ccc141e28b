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

// Sampler repeats checks that must never fail.
type Sampler struct {
	t           testing.TB
	pausedSince func(time.Time) bool
	stopping    chan struct{}
	checks      sync.WaitGroup

	mu         sync.Mutex     // guards the fields below
	samples    map[string]int // the number of samples of each kind
	faults     []string
	conclusive bool // a check has failed without a pause of the machine
}

// NewSampler returns a sampler without checks. The test must call Stop or Cancel once.
func NewSampler(t testing.TB) *Sampler {
	return &Sampler{t: t, pausedSince: pausedSince, stopping: make(chan struct{}), samples: map[string]int{}}
}

// Every calls check at an interval until Stop. Several checks can be of one kind, such as the same request to different agents.
// If the test ends before the check has a sample, Stop takes one.
func (s *Sampler) Every(interval time.Duration, kind string, check func() error) {
	s.count(kind, 0)
	s.checks.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for hasSample := false; ; {
			select {
			case <-tick.C:
				hasSample = s.sample(kind, check) || hasSample
			case <-s.stopping:
				if !hasSample {
					s.sample(kind, check)
				}
				return
			}
		}
	})
}

// sample calls check once, and records the result. It returns false if the check does not apply.
func (s *Sampler) sample(kind string, check func() error) bool {
	begin := time.Now()
	err := check()
	if errors.Is(err, ErrNoSample) {
		return false
	}
	s.count(kind, 1)
	if err != nil {
		s.recordFault(time.Now().Format("15:04:05.000 ")+err.Error(), !s.pausedSince(begin))
	}
	return true
}

func (s *Sampler) count(kind string, samples int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.samples[kind] += samples
}

func (s *Sampler) recordFault(fault string, conclusive bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults = append(s.faults, fault)
	s.conclusive = s.conclusive || conclusive
}

// Faults returns the failed samples until now.
func (s *Sampler) Faults() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.faults)
}

// HasSamples returns an error unless there is a sample of each kind.
func (s *Sampler) HasSamples() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for kind, samples := range s.samples {
		if samples == 0 {
			return fmt.Errorf("there is no sample of the kind %q", kind)
		}
	}
	return nil
}

// Cancel ends the checks without a verdict, for a test that expects faults.
func (s *Sampler) Cancel() {
	close(s.stopping)
	s.checks.Wait()
}

// Stop ends the checks. It returns an error if a check has failed, or a kind has no sample. If the machine has paused at each failure,
// Stop reports an inconclusive run instead, as FailSince does.
func (s *Sampler) Stop() error {
	s.t.Helper()
	s.Cancel()
	s.t.Logf("samples: %v", s.samples)
	if len(s.faults) > 0 {
		err := fmt.Errorf("%d failed samples:\n%s", len(s.faults), strings.Join(s.faults[:min(len(s.faults), maxListedFaults)], "\n"))
		if s.conclusive {
			return err
		}
		failInconclusively(s.t, err)
	}
	return s.HasSamples()
}

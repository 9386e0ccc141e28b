// Package pki_test gives the real Consul and Lictor the same random certificates and TLS settings, and compares which agents start,
// which calls get through, and what a reload does.
//
// A setup is a sane cluster with a few oddities. A seed deals all oddities out to about sixty setups, so each run has the same ones
// unless flags say otherwise:
//
//	LICTOR_TEST_CONSUL=/path/to/consul go test ./test/consul/pki -timeout 0 -seed=7 -times=10
//	LICTOR_TEST_CONSUL=/path/to/consul go test ./test/consul/pki -v -steps -setup=wildcard@servers,expired@client:reloaded
//
// A failure names the fewest oddities that show it, in the form that -setup takes.
//
// Each setup has two servers, a client, and a server of a second datacenter. Where only Consul works, the reason must name the attack that
// Lictor's refusal prevents. Lictor must accept no peer that Consul refuses.
package pki_test

import (
	"flag"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

var (
	seed   = flag.Uint64("seed", consul.DefaultSeed(), "the first seed")
	times  = flag.Uint64("times", 1, "the number of seeds")
	listed = flag.String("setup", "", "run only these setups, separated by spaces")
	steps  = flag.Bool("steps", false, "log how each step has ended")
	small  = flag.Bool("shrink", true, "look for the fewest oddities that show a difference")
	mixed  = flag.String("consul", "", "the agents that run Consul in Lictor's cluster, too, separated by commas")
)

func TestMain(m *testing.M) {
	harness.Parallel(6)
	os.Exit(harness.Main(m))
}

func TestEachSeedHasEveryOddity(t *testing.T) {
	var dealt []string
	for _, s := range deal(*seed) {
		parsed, err := parseSetup(s.String())
		if err != nil || parsed.String() != s.String() {
			t.Errorf("-setup=%s is read as %s: %v", s, parsed, err)
		}
		for _, c := range s {
			dealt = append(dealt, c.name)
		}
	}
	for _, o := range oddities {
		if !slices.Contains(dealt, o.name) {
			t.Errorf("no setup has %s", o.name)
		}
	}
}

func TestSetups(t *testing.T) {
	release := consul.Find(t)
	c := &comparison{release: release, judge: consul.NewJudge(t, release, reasons)}
	setups := chosenSetups(t)
	t.Cleanup(func() {
		worked, failed := c.bothWork.Load(), c.bothRefuse.Load()
		t.Logf("%d setups: %d steps work in both programs, and %d in neither", len(setups), worked, failed)
		// Steps that all fail, or all work, would be alike in any two programs.
		if *listed == "" && min(worked, failed) < (worked+failed)/10 {
			t.Error("too few steps work, or too few are refused")
		}
	})
	for _, s := range setups {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			faults := c.faults(t, s)
			if len(faults) == 0 {
				return
			}
			if *small {
				s, faults = c.shrink(t, s, faults)
			}
			t.Errorf("-setup=%s", s)
			for _, d := range faults {
				t.Errorf("%s: %s\n\tConsul: %.600s\n\tLictor: %.600s", d.Where, d.Request, d.Consul, d.Lictor)
			}
		})
	}
}

func chosenSetups(t *testing.T) (setups []setup) {
	for text := range strings.FieldsSeq(*listed) {
		s, err := parseSetup(text)
		harness.Must(t, err)
		setups = append(setups, s)
	}
	if len(setups) > 0 {
		return setups
	}
	for n := range *times {
		setups = append(setups, deal(*seed+n)...)
	}
	return setups
}

// comparison runs setups in both programs. Its methods may be called from several goroutines.
type comparison struct {
	release              consul.Release
	judge                *consul.Judge
	bothWork, bothRefuse atomic.Int64 // steps
}

// faults runs a setup in both programs, and returns the differences that have no reason.
func (c *comparison) faults(t *testing.T, s setup) (faults []consul.Difference) {
	files := map[stage]*pki{atStart: issue(s.plan(atStart)), afterReload: issue(s.plan(afterReload))}
	var theirs, ours outcomes
	t.Run("Consul", func(t *testing.T) { theirs = run(t, files, c.release.Program, agentNames) })
	t.Run("Lictor", func(t *testing.T) { ours = run(t, files, c.release.Program, strings.Split(*mixed, ",")) })
	byName := func(a, b step) int { return strings.Compare(a.String(), b.String()) }
	for _, step := range slices.SortedFunc(maps.Keys(theirs), byName) {
		inConsul, inLictor := theirs[step], ours[step]
		if *steps {
			t.Logf("%s\n\tConsul: %s\n\tLictor: %s", step, inConsul, inLictor)
		}
		switch {
		case inLictor == "": // an earlier step has ended differently
		case isRefusal(inConsul) && isRefusal(inLictor):
			c.bothRefuse.Add(1)
		case inConsul == inLictor:
			c.bothWork.Add(1)
		case isRefusal(inConsul) && !step.hasPeer(): // Lictor may load files that Consul does not load
		default:
			where := step.String()
			faults = append(faults, c.judge.Faults(facts(files, step, theirs), object{where: inConsul}, object{where: inLictor})...)
		}
	}
	return faults
}

func isRefusal(outcome string) bool { return strings.HasPrefix(outcome, refused) }

// shrink leaves out each oddity without which the setup still has a fault.
func (c *comparison) shrink(t *testing.T, s setup, faults []consul.Difference) (setup, []consul.Difference) {
	for i := len(s) - 1; i >= 0 && len(s) > 1; i-- {
		smaller := slices.Delete(slices.Clone(s), i, i+1)
		if left := c.faults(t, smaller); len(left) > 0 {
			s, faults = smaller, left
		}
	}
	return s, faults
}

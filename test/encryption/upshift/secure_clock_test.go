package upshift

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// The clock of a machine is two days off, while the cluster encrypts. Some certificates would work there
// for now, and the machine would be cut off later. The plan names it.
// The cluster waits for it at a step where all agents hear each other, until its clock is right or it is
// left out.
//
// The clocks do not move, and the test does not last until a certificate has expired.
func TestSecureWrongClock(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	clocks := harness.WrongClocks(t)

	t.Run("clients", func(t *testing.T) {
		t.Parallel()
		f := newFleet(t)
		s1 := f.add("s1", "dc1", true, keys{"bootstrap_expect": 1})
		c1, ahead, behind := f.add("c1", "dc1", false, nil), f.add("ahead", "dc1", false, nil), f.add("behind", "dc1", false, nil)
		clocks.Set(ahead, 48*time.Hour)
		clocks.Set(behind, -48*time.Hour)
		harness.Must(t, f.StartAll())
		f.settled()

		_, way, _ := strings.Cut(f.secure(c1, 0, "-plan"), "In the way:\n")
		for _, want := range []string{
			"  " + ahead.Name + ": its clock is 48h0m0s ahead of the one here, ",
			"  " + behind.Name + ": its clock is 48h0m0s behind the one here, ",
			"Fix whichever clock is wrong, or leave it out: -except=" + behind.Name + "\n",
		} {
			if !strings.Contains(way, want) {
				t.Errorf("no %q in the plan:\n%s", want, way)
			}
		}
		if strings.Contains(way, s1.Name) || strings.Contains(way, c1.Name) {
			t.Errorf("the plan names an agent whose clock is right:\n%s", way)
		}

		secure(t, c1, "strict")
		awaited(t, c1, "ready", "clock", ahead, behind)
		said := f.secure(c1, 2, "-yes", "-wait=1s")
		if n := strings.Count(said, "waiting for "+behind.Name); n != 1 || !strings.Contains(said, "compare the clocks of the two machines") {
			t.Errorf("%s is named %d times:\n%s", behind.Name, n, said)
		}
		f.settled()
		harness.Must(t, f.WaitMembers())

		behind.Wrap()
		harness.Must(t, behind.Restart())
		awaited(t, c1, "ready", "its clock is 48h0m0s ahead of the leader's: fix whichever clock is wrong", ahead)
		f.settled()
		said = f.secure(c1, 2, "-yes", "-except="+ahead.Name)
		if !strings.Contains(said, "Not strict: 1 of 4 live members: "+ahead.Name) {
			t.Errorf("only %s is left out:\n%s", ahead.Name, said)
		}
		for _, a := range []*harness.Agent{s1, c1, behind} {
			harness.Must(t, a.RPC())
		}
	})

	// The clients have certificates that are two days old already. They take the leader's clock for the
	// right one, because nobody can know better.
	t.Run("leader", func(t *testing.T) {
		t.Parallel()
		f := newFleet(t)
		s1, c1, c2 := f.add("s1", "dc1", true, keys{"bootstrap_expect": 1}), f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil)
		clocks.Set(s1, -48*time.Hour)
		harness.Must(t, f.StartAll())
		f.settled()
		secure(t, c1, "strict")
		awaited(t, c1, "ready", "its clock is 48h0m0s ahead of the leader's: fix whichever clock is wrong", c1, c2)
		f.settled()
		s1.Wrap()
		harness.Must(t, s1.Restart())
		isStrict(t, c1)
		f.settled()
	})
}

// secure runs the command secure on an agent, and returns its output.
func (f *fleet) secure(a *harness.Agent, code int, args ...string) string {
	f.t.Helper()
	r, err := a.CLI(a.Dir, append([]string{"secure", "-http-addr=" + a.Addr(harness.HTTPPort)}, args...)...)
	if err == nil && r.Code != code {
		err = fmt.Errorf("secure %v: exit %d, not %d:\n%s\n%s", args, r.Code, code, r.Stdout, r.Stderr)
	}
	harness.Must(f.t, err)
	return r.Stdout + r.Stderr
}

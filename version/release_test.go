package version_test

import (
	"testing"

	"lictor/version"
)

func TestReleaseOfOtherAgents(t *testing.T) {
	for _, v := range []string{"1.20.0", "1.20.0dev:", "1.20.0:1a2b", "1.20.0-rc1", "1.20.0rc1", "1.20.0+ent.fips1402", "v1.20.0", "1.20.0.1"} {
		if got := version.Release(v); got != "1.20.0" {
			t.Errorf("the release of %q is %q", v, got)
		}
		for other, want := range map[string]int{"": 1, "unknown": 1, "1.8": 1, "1.20": 0, "1.20.1": -1, "2.1.0dev": -1} {
			if got := version.Compare(v, other); got != want {
				t.Errorf("Compare(%q, %q) = %d", v, other, got)
			}
		}
	}
}

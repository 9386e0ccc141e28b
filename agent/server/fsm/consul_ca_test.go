package fsm_test

import (
	"testing"
)

// A second change of the roots expects the index that the first one has given to the configuration. Releases of Consul differ in that index.
func TestSecondChangeOfConsulsRoots(t *testing.T) {
	t.Parallel()
	const caEntry, first = 13, 15
	for name, test := range map[string]struct {
		configIndex uint64
		want        string
	}{
		"Consul 1.21":                       {first, "second"},
		"Consul 1.7":                        {first + 1, "second"},
		"a writer that has missed a change": {first - 1, "first"},
	} {
		f := newFSM(t)
		change := func(idx uint64, root string, rootsIndex, configIndex uint64) {
			f.Apply(consulEntry(t, idx, caEntry, map[string]any{
				"Op": "set-roots-config", "Index": rootsIndex, "Roots": []any{map[string]any{"ID": root, "Active": true}},
				"Config": map[string]any{"ClusterID": "c", "ModifyIndex": configIndex},
			}))
		}
		change(first, "first", 0, 0)
		change(81, "second", first, test.configIndex)
		if _, roots := f.State().CARoots(nil); len(roots) != 1 || roots[0].ID != test.want {
			t.Errorf("%s: the roots are %+v", name, roots)
		}
	}
}

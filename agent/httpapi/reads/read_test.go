package reads

import (
	"testing"

	"lictor/rpc/wire"
)

// A key with invalid UTF-8 depends on what a request says, and not on where that is in memory.
func TestKeyFollowsPointers(t *testing.T) {
	t.Parallel()
	key := func(req wire.ReadRequest) string {
		key, err := Read{Req: req}.key(clearFreshnessOptions)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	first := &wire.IntentionQuery{Exact: &wire.IntentionEnds{SourceName: "\xff"}}
	before := key(first)
	if key(&wire.IntentionQuery{Exact: new(*first.Exact)}) != before {
		t.Error("equal requests have different keys")
	}
	if first.Exact.SourceName = "\xfe"; key(first) == before {
		t.Error("different requests have the same key")
	}
	withMap := &wire.DCSpecificRequest{NodeMetaFilters: map[string]string{"\xff": "", "\xfe": "", "a": "", "b": ""}}
	before = key(withMap)
	for range 20 {
		if key(withMap) != before {
			t.Fatal("the key depends on the order of a map")
		}
	}
}

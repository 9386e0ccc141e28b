package upgrade

import (
	"fmt"
	"net/http"
	"testing"

	"lictor/test/harness"
)

// The last release applies the log again. It may see no change in the second registration, and then has another index for the check.
func TestDowngradeKeepsTransactions(t *testing.T) {
	old := lastRelease(t)
	t.Parallel()
	s := harness.NewChecked(t).AddServer("s1")
	harness.Configure(t, s, harness.Keys{"bootstrap": true})
	harness.Must(t, s.Start())
	put := func(path, body string) error { _, err := s.Do(http.MethodPut, path, []byte(body)); return err }
	register := func(node, fields string) (index uint64) {
		harness.Await(t, "a registration", func() error {
			return put("/v1/catalog/register", fmt.Sprintf(`{"Node":%q,"Address":"10.0.0.1","Check":{"CheckID":"c",%s}}`, node, fields))
		})
		var checks []struct{ ModifyIndex uint64 }
		harness.Must(t, s.GetJSON("/v1/health/node/"+node, &checks))
		return checks[0].ModifyIndex
	}
	acknowledged := map[string]bool{}
	for i, change := range []string{`"ServiceName":"web"`, `"ServiceTags":[]`, `"Definition":{"Header":{}}`, `"Definition":{"ScriptArgs":[]}`} {
		for _, verb := range []string{"cas", "delete-cas"} {
			node := fmt.Sprint(verb, i)
			first, second := register(node, `"Notes":""`), register(node, change)
			for _, index := range []uint64{first, second} {
				key := fmt.Sprint(node, "/", index)
				err := put("/v1/txn", fmt.Sprintf(`[{"KV":{"Verb":"set","Key":%q}},`+
					`{"Check":{"Verb":%q,"Check":{"Node":%q,"CheckID":"c","Output":"new","ModifyIndex":%d}}}]`, key, verb, node, index))
				acknowledged[key] = acknowledged[key] || err == nil
			}
			if !acknowledged[fmt.Sprint(node, "/", second)] {
				t.Errorf("%s with the current index is refused after %s", verb, change)
			}
		}
	}
	s.Kill()
	harness.RunOlder(s, old)
	harness.Must(t, s.Start())
	harness.Await(t, "a leader", func() error { return put("/v1/kv/back", "") })
	for key, want := range acknowledged {
		if _, err := s.Get("/v1/kv/" + key); (err == nil) != want {
			t.Errorf("the transaction %s was acknowledged: %t. Reading its key: %v", key, want, err)
		}
	}
}

package memory_test

import (
	"encoding/json"
	"testing"

	"lictor/internal/memory"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestCachesShareOneBudget(t *testing.T) {
	size, err := memory.Read()
	if err != nil {
		t.Skip(err)
	}
	both := memory.DNSCache + memory.HTTPCache + memory.Rights + memory.Certificates
	for role, all := range map[string]memory.Cache{
		"client": both + memory.Views,
		"server": both + memory.LocalRights + memory.LeaderRights + memory.EncodedAnswers,
	} {
		if uint64(all.Bytes()) > min(size.Total/8, 512<<20) {
			t.Errorf("the caches of a %s take %d bytes of %d", role, all.Bytes(), size.Total)
		}
	}
}

func TestSizeOfMatchesTheHeap(t *testing.T) {
	for _, text := range []string{
		`{"Node": {"Node": "node-1"}, "Service": {"ID": "web"}}`,
		`{"Node": {"Meta": {"rack": "r1"}, "TaggedAddresses": {"lan": "10.0.0.1"}}, "Checks": [{"Output": "HTTP GET: 200 OK"}, {}, {}]}`,
		`{"Service": {"Tags": ["a", "b", "c"], "Meta": {"a":"", "b":"", "c":"", "d":"", "e":"", "f":"", "g":"", "h":"", "i":"", "j":""}}}`,
	} {
		before := expect.LiveHeap(t)
		instances := make([]wire.CheckServiceNode, 2000)
		for i := range instances {
			if err := json.Unmarshal([]byte(text), &instances[i]); err != nil {
				t.Fatal(err)
			}
		}
		actual := expect.LiveHeap(t) - before
		for _, estimate := range []int{memory.SizeOf(instances), memory.SizeOfList(instances)} {
			if estimate < actual*8/10 || estimate > actual*3/2 {
				t.Errorf("%s: estimated %d bytes for %d", text, estimate, actual)
			}
		}
	}
}

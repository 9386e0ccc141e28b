package registry

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"lictor/rpc/wire"
)

func TestServicesNamed(t *testing.T) {
	reg, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	random, names := rand.New(rand.NewPCG(1, 2)), []string{"web", "Web", "db", "cache"}
	for step := range 1000 {
		id := fmt.Sprint([]string{"id", "ID"}[random.IntN(2)], random.IntN(6))
		if random.IntN(2) == 0 {
			_ = reg.DeregisterService(id) // it may not be registered
		} else {
			ns := wire.NodeService{ID: id, Service: names[random.IntN(len(names))], Port: random.IntN(2)}
			if err := reg.RegisterService(&Service{NodeService: ns}, false); err != nil {
				t.Fatal(err)
			}
		}
		all, used := reg.Services(), map[key]bool{}
		for _, name := range names {
			var want []*wire.NodeService
			for _, id := range slices.Sorted(maps.Keys(all)) {
				if wire.SameName(all[id].Service, name) {
					want, used[keyOf(name)] = append(want, all[id]), true
				}
			}
			if got := reg.ServicesNamed(name); !slices.Equal(got, want) {
				t.Fatalf("step %d, %s: %v, want %v", step, name, got, want)
			}
		}
		if len(reg.servicesNamed) != len(used) {
			t.Fatalf("step %d: %d names in the index, %d in use", step, len(reg.servicesNamed), len(used))
		}
	}
}

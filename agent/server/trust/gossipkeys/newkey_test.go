package gossipkeys

import (
	"testing"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// The new gossip key is withheld from the evicted machine, and not from machines with similar names.
func TestWhoIsLeftOutOfAKeyChange(t *testing.T) {
	t.Parallel()
	change := &wire.KeyChange{Origin: "dc1", Without: []string{"db", "Web"}}
	for _, row := range []struct {
		datacenter, name string
		want             bool
	}{
		{"dc1", "web.client.dc1.consul", true},
		{"dc1", "DB.server.dc1.consul", true},
		{"dc2", "web.server.dc2.consul", false},
		{"dc1", "web2.client.dc1.consul", false},
		{"dc1", "web.rack1.client.dc1.consul", false},
	} {
		id := &tlsutil.Identity{Datacenter: row.datacenter, Names: []string{"localhost", row.name}}
		if got := new(Manager).isLeftOut(id, change); got != row.want {
			t.Errorf("%s is left out: %v, want %v", row.name, got, row.want)
		}
	}
}

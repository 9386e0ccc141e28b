package members

import (
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// Revoked reports whether certificates of a node were revoked (lictor evict). The node may have joined again since.
type Revoked func(node string) bool

// ServerAddrs returns the RPC addresses of a datacenter's servers. The one in use comes
// first. It leaves out servers that were shut out, unless there are no others: they may have joined
// again since.
func (revoked Revoked) ServerAddrs(router *rpc.Router, dc string) []string {
	var addrs, shutOut []string
	for _, t := range router.Servers(dc) {
		if revoked(t.Name) {
			shutOut = append(shutOut, t.Addr)
		} else {
			addrs = append(addrs, t.Addr)
		}
	}
	if len(addrs) == 0 {
		return shutOut
	}
	return addrs
}

// IsShutOut reports whether the member of a gossip pool with this name was shut out, and has not joined lan again.
// lan is the pool of the datacenter dc.
func (revoked Revoked) IsShutOut(name, dc string, lan Pool) bool {
	node := strings.TrimSuffix(name, "."+dc) // its name in the WAN pool
	return node != "" && revoked(node) && !slices.ContainsFunc(lan.Members(), func(m serf.Member) bool {
		return wire.SameName(m.Name, node) && m.Status == serf.StatusAlive
	})
}

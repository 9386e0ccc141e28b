package members

import (
	"strings"

	rpcroute "lictor/rpc/client/route"
)

// Revoked reports whether certificates of a node were revoked (lictor evict). The node may have joined again since.
type Revoked func(node string) bool

// ServerAddrs returns the RPC addresses of a datacenter's servers, the one in use first. It leaves out evicted servers. If all
// servers were evicted, it returns them anyway, because they may have joined again.
func (revoked Revoked) ServerAddrs(router *rpcroute.Router, dc string) []string {
	var addrs, evicted []string
	for _, t := range router.Servers(dc) {
		if revoked(t.Name) {
			evicted = append(evicted, t.Addr)
		} else {
			addrs = append(addrs, t.Addr)
		}
	}
	if len(addrs) == 0 {
		return evicted
	}
	return addrs
}

// IsEvicted reports whether the member with this name, in any gossip pool, was evicted and has not joined lan again. lan is the
// pool of the datacenter dc.
func (revoked Revoked) IsEvicted(name, dc string, lan Lookup) bool {
	node := strings.TrimSuffix(name, "."+dc) // in the WAN pool, a member is called <node>.<dc>
	return node != "" && revoked(node) && len(Live(lan.MembersNamed(node))) == 0
}

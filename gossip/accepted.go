package gossip

import (
	"bytes"
	"net/netip"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// acceptedCache remembers what each live member has announced. memberlist receives the same announcement many times.
// Without the cache, Serf would decode the same tags each time, and mergeRules would check them again. acceptedCache is
// memberlist's alive and merge delegate, and passes only changed announcements on to Serf's delegates.
//
// memberlist's events fill the cache: see indexingDelegate. A member that fails or leaves is removed, because another
// member may take its node ID.
type acceptedCache struct {
	alive memberlist.AliveDelegate
	merge memberlist.MergeDelegate

	mu    sync.Mutex              // guards nodes
	nodes map[string]announcement // by name
}

// announcement is everything about a member that mergeRules looks at.
type announcement struct {
	addr netip.AddrPort
	tags []byte // memberlist.Node.Meta, which memberlist never changes in place
}

// NotifyAlive implements memberlist.AliveDelegate.
func (a *acceptedCache) NotifyAlive(n *memberlist.Node) error {
	if a.isUnchanged(n) {
		return nil
	}
	return a.alive.NotifyAlive(n)
}

// NotifyMerge implements memberlist.MergeDelegate. A dead node is no reason to refuse a list, because memberlist does not add it. Serf
// does not tell mergeRules which nodes are dead, so they are left out here.
func (a *acceptedCache) NotifyMerge(nodes []*memberlist.Node) error {
	changed := slices.DeleteFunc(slices.Clone(nodes), func(n *memberlist.Node) bool { return n.State == memberlist.StateDead || a.isUnchanged(n) })
	if len(changed) == 0 {
		return nil
	}
	return a.merge.NotifyMerge(changed)
}

// isUnchanged reports whether n is a live member, and announces the same as before.
func (a *acceptedCache) isUnchanged(n *memberlist.Node) bool {
	last, isAlive := a.find(n.Name)
	return isAlive && last.addr == nodeAddr(n.Addr, n.Port) && bytes.Equal(last.tags, n.Meta)
}

func (a *acceptedCache) find(name string) (last announcement, isAlive bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	last, isAlive = a.nodes[name]
	return last, isAlive
}

func (a *acceptedCache) add(n *memberlist.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.nodes == nil {
		a.nodes = map[string]announcement{}
	}
	a.nodes[n.Name] = announcement{nodeAddr(n.Addr, n.Port), n.Meta}
}

func (a *acceptedCache) remove(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.nodes, name)
}

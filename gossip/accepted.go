package gossip

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/hashicorp/memberlist"
)

// acceptedCache remembers what each member announced when mergeRules accepted it. memberlist receives the same
// announcement many times. Without the cache, Serf would decode the same tags each time, and mergeRules would check
// them again. acceptedCache is memberlist's alive and merge delegate, and passes only changed announcements on to
// Serf's delegates.
type acceptedCache struct {
	alive memberlist.AliveDelegate
	merge memberlist.MergeDelegate

	mu    sync.Mutex // guards nodes
	nodes map[string]announcement
}

// announcement is everything about a member that mergeRules looks at.
type announcement struct {
	addr netip.AddrPort
	tags string // encoded, as in memberlist.Node.Meta
	left bool
}

func announcementOf(n *memberlist.Node) announcement {
	addr, _ := netip.AddrFromSlice(n.Addr)
	return announcement{netip.AddrPortFrom(addr, n.Port), string(n.Meta), n.State == memberlist.StateLeft}
}

// NotifyAlive implements memberlist.AliveDelegate.
func (a *acceptedCache) NotifyAlive(n *memberlist.Node) error {
	if a.isUnchanged(n) {
		return nil
	}
	err := a.alive.NotifyAlive(n)
	if err == nil {
		a.add(n)
	}
	return err
}

// NotifyMerge implements memberlist.MergeDelegate. It caches nothing, because two of the nodes may have the same ID.
// NotifyAlive detects that when it checks the nodes one by one.
func (a *acceptedCache) NotifyMerge(nodes []*memberlist.Node) error {
	changed := slices.DeleteFunc(slices.Clone(nodes), a.isUnchanged)
	if len(changed) == 0 {
		return nil
	}
	return a.merge.NotifyMerge(changed)
}

// isUnchanged reports whether n announces the same as when it was last accepted.
func (a *acceptedCache) isUnchanged(n *memberlist.Node) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	last, ok := a.nodes[n.Name]
	return ok && last == announcementOf(n)
}

// add records an accepted announcement. The cache has the same size limit as mergeRules.owners, and starts empty when it is
// full.
func (a *acceptedCache) add(n *memberlist.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.nodes == nil || len(a.nodes) >= maxOwners {
		a.nodes = map[string]announcement{}
	}
	a.nodes[n.Name] = announcementOf(n)
}

// reset empties the cache, so that mergeRules checks every member again.
func (a *acceptedCache) reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.nodes = nil
}

package data

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
)

// lockTable has a lock for each name. Callers with the same claim hold a lock together. The zero value is ready to use.
type lockTable struct {
	mu     sync.Mutex
	queues map[lockName][]*lockGroup // the first group holds the lock, and the others wait
}

// lockName names a lock.
type lockName struct {
	kind string // "node", "node ID", "service" or "check"
	node string // the name or the ID of the node
	id   string // the ID of the service or the check
}

func (n lockName) compare(other lockName) int {
	return cmp.Or(cmp.Compare(n.kind, other.kind), cmp.Compare(n.node, other.node), cmp.Compare(n.id, other.id))
}

// claim says with whom a caller shares a lock.
type claim string

// exclusive is the claim of a caller who shares a lock with nobody.
const exclusive claim = ""

// lockGroup counts the callers that hold a lock together, or wait for it together.
type lockGroup struct {
	claim   claim
	members int
	granted chan struct{} // closed when the group holds the lock
}

// acquire waits for all the locks in claims. After an error, it holds none.
func (t *lockTable) acquire(ctx context.Context, claims map[lockName]claim) (release func(), err error) {
	names := slices.SortedFunc(maps.Keys(claims), lockName.compare) // a fixed order prevents deadlocks
	joined := make([]*lockGroup, 0, len(names))
	release = func() {
		for i, group := range joined {
			t.leave(names[i], group)
		}
	}
	for _, name := range names {
		group := t.join(name, claims[name])
		joined = append(joined, group)
		select {
		case <-group.granted:
		case <-ctx.Done():
			release()
			return nil, ctx.Err()
		}
	}
	return release, nil
}

// join adds a caller to the group with its claim, or to a new group.
func (t *lockTable) join(name lockName, c claim) *lockGroup {
	t.mu.Lock()
	defer t.mu.Unlock()
	queue := t.queues[name]
	for i, group := range queue {
		wouldStarveOthers := i == 0 && len(queue) > 1
		if c != exclusive && c == group.claim && !wouldStarveOthers {
			group.members++
			return group
		}
	}
	group := &lockGroup{claim: c, members: 1, granted: make(chan struct{})}
	if len(queue) == 0 {
		close(group.granted)
	}
	if t.queues == nil {
		t.queues = map[lockName][]*lockGroup{}
	}
	t.queues[name] = append(queue, group)
	return group
}

// leave removes a caller from its group. The last holder passes the lock on.
func (t *lockTable) leave(name lockName, group *lockGroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	group.members--
	if group.members > 0 {
		return
	}
	position := slices.Index(t.queues[name], group)
	queue := slices.Delete(t.queues[name], position, position+1)
	if len(queue) == 0 {
		delete(t.queues, name)
		return
	}
	t.queues[name] = queue
	if position == 0 {
		close(queue[0].granted)
	}
}

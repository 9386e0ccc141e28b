package secureplan

import (
	"maps"
	"slices"
	"sync"

	"lictor/rpc/wire"
)

// Confirmations holds the latest answer of each agent about a step of the plan, or about a phase in a change of the gossip key. The
// zero value is empty, and is safe for concurrent use.
type Confirmations struct {
	mu      sync.Mutex                          // guards the fields below
	byNode  map[string]*wire.SecureConfirmation // by node name in lower case
	count   int                                 // number of all answers so far
	awaited map[int]chan struct{}               // awaited[n] is closed when count reaches n
}

// Reset forgets all answers. It does not change Count.
func (c *Confirmations) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.byNode)
}

// Record stores an agent's answer, and replaces its previous answer.
func (c *Confirmations) Record(answer *wire.SecureConfirmation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byNode == nil {
		c.byNode = map[string]*wire.SecureConfirmation{}
	}
	c.byNode[wire.Fold(answer.Node)] = answer
	c.count++
	if reached := c.awaited[c.count]; reached != nil {
		close(reached)
		delete(c.awaited, c.count)
	}
}

// Count returns how many answers have come so far, repeated ones included.
func (c *Confirmations) Count() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.count
}

// Reaches returns a channel that is closed when Count reaches count. It saves the leader a pass over all members after each
// answer: if a pass has found n agents missing, at least n more answers must arrive before the next pass can succeed.
func (c *Confirmations) Reaches(count int) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.awaited[count] != nil {
		return c.awaited[count]
	}
	reached := make(chan struct{})
	if count <= c.count {
		close(reached)
		return reached
	}
	if c.awaited == nil {
		c.awaited = map[int]chan struct{}{}
	}
	c.awaited[count] = reached
	return reached
}

// Of returns the answer of a node, or nil.
func (c *Confirmations) Of(node string) *wire.SecureConfirmation {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byNode[wire.Fold(node)]
}

// All returns the answers in any order.
func (c *Confirmations) All() []*wire.SecureConfirmation {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.byNode))
}

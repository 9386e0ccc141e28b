package secureplan

import (
	"maps"
	"slices"
	"sync"

	"lictor/rpc/wire"
)

// Confirmations has the last answer of each agent about its part in a change. It is empty at first, and safe for concurrent use.
type Confirmations struct {
	mu     sync.Mutex                          // guards byNode
	byNode map[string]*wire.SecureConfirmation // by node name in lower case
}

// Reset forgets all answers.
func (c *Confirmations) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.byNode)
}

// Note keeps an answer in place of the one before.
func (c *Confirmations) Note(answer *wire.SecureConfirmation) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byNode == nil {
		c.byNode = map[string]*wire.SecureConfirmation{}
	}
	c.byNode[wire.Fold(answer.Node)] = answer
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

package refresh

import (
	"context"
	"time"

	"lictor/internal/sleep"
)

// This file frees memory while the agent is short of it. A task takes ten times the memory of a usual entry, so idle entries could
// otherwise fill the agent, and lock out the programs that watch.

// surplusLocked returns how many entries may have to give way now. The cache always keeps a few, because other work may keep memory short
// for good.
func (c *Cache[K, V]) surplusLocked() int {
	surplus := c.filled.Len() - max(c.taskLimit, 1)
	if surplus <= 0 || c.cfg.IsMemoryShort == nil || !c.cfg.IsMemoryShort() {
		return 0
	}
	return surplus
}

// giveWay evicts a quarter of the surplus every second, until ctx ends. It takes the least recently used entries that have a task.
func (c *Cache[K, V]) giveWay(ctx context.Context) {
	for sleep.Tick(ctx, time.Second) {
		c.mu.Lock()
		evicted, most := 0, (c.surplusLocked()+3)/4
		for element := c.filled.Back(); element != nil && evicted < most; {
			e := element.Value.(*Entry[K, V])
			element = element.Prev()
			if e.IsRefreshed() {
				c.dropLocked(e, ErrDropped)
				evicted++
			}
		}
		c.mu.Unlock()
		c.reportIf(evicted > 0)
	}
}

package checks

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"lictor/agent/services/script"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// ttl is a check that gets its status from reports. It becomes critical if none arrives
// within its TTL.
type ttl struct {
	def      *Definition
	opts     Options
	reported chan struct{} // capacity 1; signals a report to Run

	mu         sync.Mutex // guards the fields below, and keeps notifications in order
	expires    time.Time  // zero until the first report, or until Run begins
	lastOutput string
}

func newTTL(d *Definition, o Options) *ttl {
	return &ttl{def: d, opts: o, reported: make(chan struct{}, 1)}
}

// Report implements Reporter.
func (c *ttl) Report(status, output string) {
	output = script.Clip(output, c.opts.MaxOutput)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expires, c.lastOutput = time.Now().Add(c.def.TTL), output
	c.opts.Notify.UpdateCheck(c.def.ID, status, output)
	sleep.Wake(c.reported)
}

// Run makes the check critical when its TTL expires.
func (c *ttl) Run(ctx context.Context) {
	for {
		var due <-chan time.Time // an expired check waits only for a report
		if remaining := c.expireIfDue(); remaining > 0 {
			due = time.After(remaining)
		}
		select {
		case <-ctx.Done():
			return
		case <-c.reported:
		case <-due:
		}
	}
}

// expireIfDue makes the check critical if its TTL has expired. Otherwise it returns how much time is left.
func (c *ttl) expireIfDue() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.expires.IsZero() { // the first TTL begins with Run, because no program can report to an agent that is still starting
		c.expires = time.Now().Add(cmp.Or(max(c.opts.FirstTTL, 0), c.def.TTL))
	}
	if remaining := time.Until(c.expires); remaining > 0 {
		return remaining
	}
	output := fmt.Sprintf("TTL expired: no report for %s", c.def.TTL)
	if c.lastOutput != "" {
		output += " (last output before: " + c.lastOutput + ")"
	}
	c.opts.Notify.UpdateCheck(c.def.ID, wire.HealthCritical, script.Clip(output, c.opts.MaxOutput))
	return 0
}

package checks

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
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
	extended chan struct{}             // capacity 1; tells Run that expires has changed
	expires  atomic.Pointer[time.Time] // nil until the TTL first starts

	mu         sync.Mutex // guards the field below, and keeps notifications in order
	lastOutput string
}

func newTTL(d *Definition, o Options) *ttl {
	return &ttl{def: d, opts: o, extended: make(chan struct{}, 1)}
}

// Report implements Reporter.
func (c *ttl) Report(status, output string) {
	output = script.Clip(output, c.opts.MaxOutput)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastOutput = output
	c.RestartTTL()
	c.opts.Notify.UpdateCheck(c.def.ID, status, output)
}

// RestartTTL implements Reporter. It does not lock c.mu, because its caller may hold a lock that the Notifier needs.
func (c *ttl) RestartTTL() {
	c.expires.Store(new(time.Now().Add(c.def.TTL)))
	sleep.Wake(c.extended)
}

// Run makes the check critical when its TTL expires.
func (c *ttl) Run(ctx context.Context) {
	// The first TTL begins here, because no program can report to an agent that is still starting.
	c.expires.CompareAndSwap(nil, new(time.Now().Add(c.def.TTL)))
	for {
		var due <-chan time.Time // an expired check waits only for a new TTL
		if remaining := c.expireIfDue(); remaining > 0 {
			due = time.After(remaining)
		}
		select {
		case <-ctx.Done():
			return
		case <-c.extended:
		case <-due:
		}
	}
}

// expireIfDue makes the check critical if its TTL has expired. Otherwise it returns how much time is left.
func (c *ttl) expireIfDue() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if remaining := time.Until(*c.expires.Load()); remaining > 0 {
		return remaining
	}
	c.opts.Log.Warn("Check missed TTL, is now critical") // Consul's words, which alerts match
	output := fmt.Sprintf("TTL expired: no report for %s", c.def.TTL)
	if c.lastOutput != "" {
		output += " (last output before: " + c.lastOutput + ")"
	}
	c.opts.Notify.UpdateCheck(c.def.ID, wire.HealthCritical, script.Clip(output, c.opts.MaxOutput))
	return 0
}

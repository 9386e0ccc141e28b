package checks

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

// ttl is a check that gets its status from reports. It becomes critical if none arrives
// within its TTL.
type ttl struct {
	def     *Definition
	opts    Options
	expires atomic.Pointer[time.Time] // nil until the TTL first starts
	due     alarm                     // rings when the TTL expires

	mu         sync.Mutex // guards the field below, and keeps notifications in order
	lastOutput string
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
	c.due.set(c.def.TTL)
}

// Start makes the check critical whenever its TTL expires.
func (c *ttl) Start(ctx context.Context, tasks *sync.WaitGroup) {
	// The first TTL begins here, because no program can report to an agent that is still starting.
	c.expires.CompareAndSwap(nil, new(time.Now().Add(c.def.TTL)))
	c.due.start(ctx, tasks, time.Until(*c.expires.Load()), c.expireIfDue)
}

// expireIfDue makes the check critical, unless the TTL was restarted after the alarm was set.
func (c *ttl) expireIfDue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if remaining := time.Until(*c.expires.Load()); remaining > 0 {
		c.due.set(remaining)
		return
	}
	c.opts.Log.Warn("Check missed TTL, is now critical", "check", c.def.ID) // Consul's words, which alerts match
	output := fmt.Sprintf("TTL expired: no report for %s", c.def.TTL)
	if c.lastOutput != "" {
		output += " (last output before: " + c.lastOutput + ")"
	}
	c.opts.Notify.UpdateCheck(c.def.ID, wire.HealthCritical, script.Clip(output, c.opts.MaxOutput))
}

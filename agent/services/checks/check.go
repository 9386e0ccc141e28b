// Package checks runs health checks. A check probes its target at an interval and passes
// the result to a Notifier. Each kind of check has a file of its own and a row in the
// table kinds.
//
// A check connects to any address and runs any program that its author chose, with the
// rights of the agent. So whoever may register checks decides what the agent can be made
// to reach. The answer of a target is limited in time and in size, and appears only as
// the output of the check. With a redirect, the target of an HTTP check can make the agent
// send its request to another address, unless the check forbids that. Such a request has no
// secret headers, and the body of its answer is not shown (CVE-2022-29153).
package checks

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc/wire"
)

// Notifier receives the result of every probe. UpdateCheck is called from the goroutine
// of the check, or from that of a caller of Reporter.Report.
type Notifier interface {
	UpdateCheck(checkID, status, output string)
}

// Check is a health check that can run.
type Check interface {
	// Run probes the target until ctx ends. When it returns, nothing of the check is
	// running any more, except for a program that cannot be killed.
	Run(ctx context.Context)
}

// Reporter is a check that gets its status from outside. Checks of kind ttl are
// Reporters.
type Reporter interface {
	Check
	// Report passes the status to the Notifier before it returns, and starts the TTL
	// again.
	Report(status, output string)
}

// Registry has the checks and services of the agent, which alias checks follow. Results
// must not be changed.
type Registry interface {
	ChecksOf(serviceID string) []*wire.HealthCheck // with those of the node
	HasService(id string) bool
	Changed(serviceID string) <-chan struct{} // closed when one of the other results changes
}

// RPC calls methods of the servers.
type RPC interface {
	Call(ctx context.Context, method string, args, reply any) error
}

// Options has what a check needs from its agent.
type Options struct {
	Notify Notifier
	Log    hclog.Logger
	// MaxOutput is the setting check_output_max_size, in bytes. 0 means DefaultMaxOutput.
	MaxOutput int
	// TLS returns the client configuration for connections to targets. If it is nil,
	// checks trust the CAs of the system.
	TLS func(serverName string, skipVerify bool) *tls.Config

	// These are for alias checks: the node of this agent, its registrations, and the
	// servers.
	Node, Datacenter string
	Registry         Registry
	RPC              RPC
	// MayRead returns whether the author of the check may read another check. If it
	// is nil, the author may read all.
	MayRead func(*wire.HealthCheck) bool

	// FirstTTL is how long a TTL check waits for its first report. 0 means its TTL.
	FirstTTL time.Duration
}

// Limits and defaults. They are those of the family.
const (
	DefaultMaxOutput = 4096 // bytes
	minInterval      = time.Second
	MinDeregister    = time.Minute

	programTimeout = 30 * time.Second
	networkTimeout = 10 * time.Second

	// stopTimeout is how long a probe may take to end after its timeout. Programs are killed then.
	stopTimeout = 3 * time.Second
)

// kinds has a constructor for each kind of check. The definition must be valid.
var kinds = map[string]func(d *Definition, o Options) (Check, error){
	KindScript:    newScript,
	KindDocker:    newDocker,
	KindHTTP:      newHTTP,
	KindTCP:       newTCP,
	KindUDP:       newUDP,
	KindGRPC:      newGRPC,
	KindH2Ping:    newH2Ping,
	KindOSService: newOSService,
	KindTTL:       newTTL,
	KindAlias:     newAlias,
}

// New returns the check that d defines, or the reason why it cannot run. The check does
// nothing until Run is called.
func New(d *Definition, o Options) (Check, error) {
	if d.Fault != "" {
		return nil, errors.New(d.Fault)
	}
	if err := cmp.Or(d.Validate(), d.ValidateTarget()); err != nil {
		return nil, err
	}
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	o.Log = o.Log.With("check", d.ID)
	if o.MaxOutput <= 0 {
		o.MaxOutput = DefaultMaxOutput
	}
	if d.OutputMaxSize > 0 {
		o.MaxOutput = min(d.OutputMaxSize, o.MaxOutput)
	}
	if o.TLS == nil {
		o.TLS = systemTLS
	}
	return kinds[d.Kind()](d, o)
}

// probe tests the target once. ctx ends at the timeout of the check. The output is
// already limited in size, because only the kind of check knows which part to leave out.
type probe func(ctx context.Context) (status, output string)

// result is what a probe returns.
type result struct{ status, output string }

// periodic is a check that probes its target at an interval.
type periodic struct {
	id                string
	probe             probe
	interval, timeout time.Duration
	tally             tally
	notify            Notifier
	public            *publicText // hides the secrets of the definition in outputs
	log               hclog.Logger
	running           chan result // receives the result of the probe that runs; nil if none does
}

func newPeriodic(d *Definition, o Options, timeout time.Duration, p probe) *periodic {
	c := &periodic{
		id: d.ID, probe: p, interval: d.Interval, timeout: timeout, notify: o.Notify, log: o.Log, public: d.publicOutput(),
		tally: tally{needPassing: d.SuccessBeforePassing, needWarning: d.FailuresBeforeWarning, needCritical: d.FailuresBeforeCritical},
	}
	if c.tally.needWarning == 0 {
		c.tally.needWarning = c.tally.needCritical
	}
	// The first result counts at once, so that a restart of the agent does not delay it.
	c.tally.passes, c.tally.failures = c.tally.needPassing, c.tally.needCritical
	if d.Timeout > 0 {
		c.timeout = d.Timeout
	}
	if c.interval < minInterval {
		o.Log.Warn("raising the interval of a check to the minimum", "interval", c.interval, "minimum", minInterval)
		c.interval = minInterval
	}
	return c
}

// Run waits a random part of the interval before the first probe, so that the checks of
// many agents do not all run at the same moment.
func (c *periodic) Run(ctx context.Context) {
	timer := time.NewTimer(rand.N(c.interval))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		c.runOnce(ctx)
		timer.Reset(c.interval)
	}
}

func (c *periodic) runOnce(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	found := c.ask(limited)
	if ctx.Err() != nil {
		return // the check was stopped, so the result means nothing
	}
	status, ok := c.tally.add(found.status)
	if !ok {
		c.log.Debug("ignoring a result that has not repeated often enough", "status", found.status)
		return
	}
	c.notify.UpdateCheck(c.id, status, c.public.Replace(found.output))
}

// ask returns the result of a probe. A program that hangs in the kernel, or belongs to another user,
// cannot be killed. ask does not wait for it, and the next call starts no second one.
func (c *periodic) ask(ctx context.Context) result {
	if c.running == nil {
		running := make(chan result, 1)
		c.running = running
		go func() {
			status, output := c.probe(ctx)
			running <- result{status, output}
		}()
	}
	select {
	case r := <-c.running:
		c.running = nil
		return r
	case <-ctx.Done():
	}
	select {
	case r := <-c.running:
		c.running = nil
		return r
	case <-time.After(stopTimeout):
		return result{wire.HealthCritical, timedOut(c.timeout) + ", and it cannot be stopped"}
	}
}

// timeoutOutput returns the output of a check that exceeded its timeout. byDefault is the
// timeout of checks that set none.
func (d *Definition) timeoutOutput(byDefault time.Duration) string {
	timeout := byDefault
	if d.Timeout > 0 {
		timeout = d.Timeout
	}
	return timedOut(timeout)
}

func timedOut(timeout time.Duration) string {
	return fmt.Sprintf("Timed out (%s) running check", timeout)
}

// tally counts equal results in a row. With the zero value every result counts.
type tally struct {
	needPassing, needWarning, needCritical int

	passes, failures int
}

// add returns the status of the check after one more result. ok is false if the result
// does not count yet. A warning counts like a passing result, because the target has
// answered.
func (t *tally) add(found string) (status string, ok bool) {
	if found != wire.HealthCritical {
		t.passes, t.failures = t.passes+1, 0
		return found, t.passes >= t.needPassing
	}
	t.passes, t.failures = 0, t.failures+1
	switch {
	case t.failures >= t.needCritical:
		return wire.HealthCritical, true
	case t.failures >= t.needWarning:
		return wire.HealthWarning, true
	}
	return "", false
}

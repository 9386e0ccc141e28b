// Package checks runs health checks. A check tests its target at an interval and passes
// the result to a Notifier. Each kind of check that runs at an interval has a row in the
// table periodicKinds.
//
// A check connects to any address and runs any program that its author chose, with the privileges of the agent. So the
// permission to register checks is also the permission to reach whatever the agent can reach. The response of a target
// is limited in time and size, and appears only as the output of the check. The target of an HTTP check can redirect
// the agent to another address, unless the check forbids redirects. The redirected request has no body and only
// publicHeaders, and its response body is not shown (CVE-2022-29153).
package checks

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Notifier receives the result of every run. UpdateCheck is called from a goroutine
// of the check, or from that of a caller of Reporter.Report.
type Notifier interface {
	UpdateCheck(checkID, status, output string)
}

// Check is a health check that can run.
type Check interface {
	// Start makes the check test its target until ctx ends. It does not block, and must be called only once. When ctx has ended and
	// tasks is done, nothing of the check is running any more, except for a program that cannot be killed.
	Start(ctx context.Context, tasks *sync.WaitGroup)
}

// Reporter is a check that gets its status from outside. Checks of kind ttl are
// Reporters.
type Reporter interface {
	Check
	// Report passes the status to the Notifier before it returns, and starts the TTL
	// again.
	Report(status, output string)
	// RestartTTL starts the TTL again, and keeps the status. It never blocks.
	RestartTTL()
}

// Registry has the checks and services of the agent, which alias checks follow. Results
// must not be changed.
type Registry interface {
	ChecksOf(serviceID string) []*wire.HealthCheck // includes the node-level checks
	HasService(id string) bool
	Changed(serviceID string) <-chan struct{} // closed when the result of ChecksOf or HasService changes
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
	// Unanswered returns whether an error of RPC means that no server has handled the call. It may be nil.
	Unanswered func(error) bool
	// AwaitsTarget reports whether a local check that the alias follows is still waiting for its first status after the
	// agent started. Registry.Changed signals when the wait ends. AwaitsTarget may be nil.
	AwaitsTarget func() bool

	// LastStatus is the status of the check before the agent restarted, or "". If it is set, the status changes only
	// after as many consecutive results as the thresholds of the definition require.
	LastStatus string
	// RunAtOnce skips the pause before the first run.
	RunAtOnce bool
}

// Limits and defaults. They are those of Consul.
const (
	DefaultMaxOutput = 4096 // bytes
	minInterval      = time.Second
	MinDeregister    = time.Minute

	programTimeout = 30 * time.Second
	networkTimeout = 10 * time.Second

	// stopTimeout is how long a run may take to end after its timeout. Programs are killed then.
	stopTimeout = 3 * time.Second
)

// runFunc tests the target of c once. ctx ends at the timeout of the check. The output is
// already limited in size, because only the kind of check knows which part to leave out.
type runFunc func(c *periodic, ctx context.Context) (status, output string)

// periodicKinds has the kinds of checks that run at an interval, with their default timeouts.
var periodicKinds = map[string]struct {
	run     runFunc
	timeout time.Duration
}{
	KindScript:    {(*periodic).runScript, programTimeout},
	KindOSService: {(*periodic).runOSService, programTimeout},
	KindHTTP:      {(*periodic).runHTTP, networkTimeout},
	KindTCP:       {(*periodic).runTCP, networkTimeout},
	KindUDP:       {(*periodic).runUDP, networkTimeout},
	KindGRPC:      {(*periodic).runGRPC, networkTimeout},
	KindH2Ping:    {(*periodic).runH2Ping, networkTimeout},
}

// New returns the check that d defines, or the reason why it cannot run. The check does
// nothing until Start is called.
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
	if o.MaxOutput <= 0 {
		o.MaxOutput = DefaultMaxOutput
	}
	if d.OutputMaxSize > 0 {
		o.MaxOutput = min(d.OutputMaxSize, o.MaxOutput)
	}
	switch kind := d.Kind(); {
	case kind == KindTTL:
		return &ttl{def: d, opts: o}, nil
	case kind == KindAlias:
		return &alias{id: d.ID, node: d.AliasNode, service: d.AliasService, token: d.Token, opts: o}, nil
	case kind == KindDocker:
		return nil, errors.New("docker checks are not supported by this agent; use a script check that calls docker exec")
	case kind == KindOSService && runtime.GOOS != "linux":
		return nil, errors.New("os_service checks are not supported by this agent on " + runtime.GOOS)
	default:
		return newPeriodic(d, o, periodicKinds[kind].timeout, periodicKinds[kind].run), nil
	}
}

// result is what a run returns.
type result struct{ status, output string }

// periodic is a check that tests its target at an interval.
type periodic struct {
	def               *Definition
	opts              Options
	run               runFunc
	interval, timeout time.Duration
	filter            *secretFilter // hides the secrets of the definition in outputs
	next              alarm

	// Only runOnce uses these. The alarm is set again after it has returned, so its calls never overlap.
	passes, failures int         // consecutive results
	running          chan result // receives the result of the run in progress; nil if there is none
}

func newPeriodic(d *Definition, o Options, timeout time.Duration, p runFunc) *periodic {
	if d.Interval < minInterval {
		o.Log.Warn("raising the interval of a check to the minimum", "check", d.ID, "interval", d.Interval, "minimum", minInterval)
	}
	c := &periodic{
		def: d, opts: o, run: p, interval: max(d.Interval, minInterval),
		timeout: cmp.Or(max(d.Timeout, 0), timeout), filter: d.newSecretFilter(),
	}
	// Set the counters as if the last status had just been confirmed, so that only a change needs consecutive results.
	switch o.LastStatus {
	case "": // there is no last status, so the first result sets the status at once
		c.passes, c.failures = d.SuccessBeforePassing, d.FailuresBeforeCritical
	case wire.HealthPassing:
		c.passes = d.SuccessBeforePassing
	case wire.HealthCritical:
		c.failures = d.FailuresBeforeCritical
	}
	return c
}

// Start waits a random part of the interval before the first run, so that the checks of
// many agents do not all run at the same moment.
func (c *periodic) Start(ctx context.Context, tasks *sync.WaitGroup) {
	step := batchStep(c.interval)
	pause := sleep.Rounded(rand.N(c.interval), step)
	if c.opts.RunAtOnce {
		pause = 0
	}
	c.next.start(ctx, tasks, pause, func() {
		c.runOnce(ctx)
		c.next.set(sleep.Rounded(c.interval, step))
	})
}

// batchStep returns the time between the moments at which checks with this interval begin to run. Waking an idle process costs
// several times as much as a TCP check, so checks run in batches. An interval has at least 16 such moments: that keeps the load on
// the targets even, and changes a pause by at most 3 %.
func batchStep(interval time.Duration) time.Duration {
	step := time.Second
	for step > interval/16 {
		step /= 2
	}
	return step
}

func (c *periodic) runOnce(ctx context.Context) {
	runCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	outcome := c.awaitRun(runCtx)
	if ctx.Err() != nil {
		return // the check was stopped, so the result means nothing
	}
	status, reachedThreshold := c.count(outcome.status)
	if !reachedThreshold {
		c.opts.Log.Debug("ignoring a result that has not repeated often enough", "check", c.def.ID, "status", outcome.status)
		return
	}
	c.opts.Notify.UpdateCheck(c.def.ID, status, c.filter.Replace(outcome.output))
}

// awaitRun runs the check once and returns its result. A program that hangs in the kernel, or belongs to another user, cannot be
// killed. awaitRun gives up on such a run stopTimeout after ctx has ended, and later calls start no new run until it has
// ended.
func (c *periodic) awaitRun(ctx context.Context) result {
	if c.running == nil {
		running := make(chan result, 1)
		c.running = running
		go func() {
			status, output := c.run(c, ctx)
			running <- result{status, output}
		}()
	}
	select {
	case r := <-c.running:
		c.running = nil
		return r
	case <-ctx.Done():
	}
	// The time is over, and the run is being stopped. Wait a little longer for its own result.
	select {
	case r := <-c.running:
		c.running = nil
		return r
	case <-time.After(stopTimeout):
		return result{wire.HealthCritical, c.timedOut() + ", and it cannot be stopped"}
	}
}

func (c *periodic) timedOut() string { return fmt.Sprintf("Timed out (%s) running check", c.timeout) }

// count counts one more result, and returns the new status of the check. reachedThreshold is false if the result has not repeated
// often enough to set the status. A warning is counted as a pass, because the target has answered.
func (c *periodic) count(runStatus string) (status string, reachedThreshold bool) {
	if runStatus != wire.HealthCritical {
		c.passes, c.failures = c.passes+1, 0
		return runStatus, c.passes >= c.def.SuccessBeforePassing
	}
	c.passes, c.failures = 0, c.failures+1
	switch {
	case c.failures >= c.def.FailuresBeforeCritical:
		return wire.HealthCritical, true
	case c.failures >= cmp.Or(c.def.FailuresBeforeWarning, c.def.FailuresBeforeCritical):
		return wire.HealthWarning, true
	}
	return "", false
}

package checks

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Once probes the target now, as Run does at each interval.
func Once(ctx context.Context, c Check) { c.(*periodic).runOnce(ctx) }

// NewProbe returns a check that calls a function as its probe.
func NewProbe(d *Definition, o Options, timeout time.Duration, p func(context.Context) (string, string)) Check {
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	if o.MaxOutput == 0 {
		o.MaxOutput = DefaultMaxOutput
	}
	return newPeriodic(d, o, timeout, func(_ *periodic, ctx context.Context) (string, string) { return p(ctx) })
}

// Probe returns the result of one probe, for which the end of ctx is the timeout.
func Probe(ctx context.Context, c Check) (status, output string) {
	p := c.(*periodic)
	return p.probe(p, ctx)
}

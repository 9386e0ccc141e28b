package checks

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Once tests the target now, as a started check does at each interval.
func Once(ctx context.Context, c Check) { c.(*periodic).runOnce(ctx) }

// NewFunc returns a check that calls a function for each run.
func NewFunc(d *Definition, o Options, timeout time.Duration, p func(context.Context) (string, string)) Check {
	if o.Log == nil {
		o.Log = hclog.NewNullLogger()
	}
	if o.MaxOutput == 0 {
		o.MaxOutput = DefaultMaxOutput
	}
	return newPeriodic(d, o, timeout, func(_ *periodic, ctx context.Context) (string, string) { return p(ctx) })
}

// Result returns the result of one run, for which the end of ctx is the timeout.
func Result(ctx context.Context, c Check) (status, output string) {
	p := c.(*periodic)
	return p.run(p, ctx)
}

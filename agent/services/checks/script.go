package checks

import (
	"context"
	"errors"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

// newScript returns a check that runs a program. It passes for exit status 0, warns for
// 1, and is critical for all others.
func newScript(d *Definition, o Options) (Check, error) {
	return newPeriodic(d, o, programTimeout, func(ctx context.Context) (string, string) {
		r, err := script.Command{Args: d.Args, MaxOutput: o.MaxOutput}.Run(ctx)
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			text := d.timeoutOutput(programTimeout)
			if r.Output != "" {
				text += "\n\n" + r.Output
			}
			return wire.HealthCritical, text
		case err != nil:
			return wire.HealthCritical, err.Error()
		case r.Code == 0:
			return wire.HealthPassing, r.Output
		case r.Code == 1:
			return wire.HealthWarning, r.Output
		}
		return wire.HealthCritical, r.Output
	}), nil
}

func newDocker(*Definition, Options) (Check, error) {
	return nil, errors.New("docker checks are not supported by this agent; use a script check that calls docker exec")
}

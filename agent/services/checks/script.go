package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

// runScript runs a program. It passes for exit status 0, warns for
// 1, and is critical for all others.
func (c *periodic) runScript(ctx context.Context) (status, output string) {
	r, err := script.Command{Args: c.def.Args, MaxOutput: c.opts.MaxOutput}.Run(ctx)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		text := c.timedOut()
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
}

// runOSService asks systemd for the state of a unit. It passes if
// the unit is active, warns while it starts or reloads, and is critical otherwise.
func (c *periodic) runOSService(ctx context.Context) (status, output string) {
	return c.unitState(ctx, []string{"systemctl", "is-active", "--", c.def.OSService})
}

func (c *periodic) unitState(ctx context.Context, command []string) (status, output string) {
	r, err := script.Command{Args: command, MaxOutput: 256}.Run(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return wire.HealthCritical, c.timedOut()
	}
	if err != nil {
		return wire.HealthCritical, fmt.Sprintf("cannot read the state of %s: %v", c.def.OSService, err)
	}
	state := strings.TrimSpace(r.Output)
	text := fmt.Sprintf("%s is %s", c.def.OSService, state)
	switch state {
	case "active":
		return wire.HealthPassing, text
	case "activating", "reloading", "refreshing":
		return wire.HealthWarning, text
	}
	return wire.HealthCritical, text
}

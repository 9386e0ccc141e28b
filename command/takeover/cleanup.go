package takeover

import (
	"errors"
	"fmt"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

// If Autopilot removes dead servers, a server that is stopped for a few seconds loses its vote. So a takeover turns this
// cleanup off. If the command ends early, it leaves the cleanup off and says so, because the operator may be replacing a
// server just then.

// The arguments of setCleanup and cleanupCommand.
const cleanupOn, cleanupOff = true, false

// setCleanup turns the removal of dead servers on or off. changed is false if the setting already had that value.
func (t *takeover) setCleanup(enabled bool) (changed bool, err error) {
	op := t.c.Operator()
	conf, err := op.AutopilotGetConfiguration(nil)
	if err != nil {
		return false, err
	}
	// Until the write has succeeded, assume that the removal is off if it was off or is being turned off. A write that returns
	// an error may still have been applied.
	t.mustTellCleanupOff = !conf.CleanupDeadServers || !enabled
	changed = conf.CleanupDeadServers != enabled
	if changed {
		conf.CleanupDeadServers = enabled
		written, err := op.AutopilotCASConfiguration(conf, nil)
		if err != nil {
			return false, err
		}
		if !written {
			return false, errors.New("somebody else has changed it: try again")
		}
	}
	t.mustTellCleanupOff = !enabled
	return changed, nil
}

// restoreCleanup turns the removal of dead servers back on, unless it was off when the takeover began. A run that resumes a
// takeover does not know the original setting, so restoreCleanup prints what it has changed.
func (t *takeover) restoreCleanup() error {
	if t.cleanupWasOff {
		return nil
	}
	changed, err := t.setCleanup(cleanupOn)
	if changed {
		t.say("Autopilot removes dead servers again (cleanup_dead_servers). If you had turned that off yourself:\n  %s",
			t.cleanupCommand(cleanupOff))
	}
	return err
}

// tellCleanupOff prints how to turn the removal of dead servers on, if the removal is off. It prints that only once.
func (t *takeover) tellCleanupOff() {
	if !t.mustTellCleanupOff {
		return
	}
	t.mustTellCleanupOff = false
	advice := "The end of the takeover turns it on. To do that yourself"
	if t.cleanupWasOff {
		advice = "It was off before this command. If an earlier run has turned it off"
	}
	t.say("Autopilot does not remove dead servers (cleanup_dead_servers). %s, wait until no server is being replaced, and run:\n  %s",
		advice, t.cleanupCommand(cleanupOn))
}

// cleanupCommand returns the command that turns the removal of dead servers on or off, at the agent that this command asks.
func (t *takeover) cleanupCommand(enabled bool) string {
	return fmt.Sprintf("%s operator autopilot set-config -cleanup-dead-servers=%t -http-addr=%s", cli.Program, enabled, wire.ShellWord(t.c.Addr))
}

package takeover

import (
	"errors"
	"fmt"

	"lictor/command/cli"
	"lictor/internal/text/shell"
)

// The "cleanup" is Autopilot's removal of dead servers. It would take the vote from a server that is stopped for a few seconds.
// So the command turns the cleanup off before the first server stops, and on again at the end of the takeover. If the command
// exits before that end, the operator may be replacing a server just then. The command therefore leaves the cleanup off, and
// prints a reminder.
//
// The command stores nothing between its runs. A run that finds the cleanup off must guess who has turned it off:
//   - If all servers run Consul, it was probably the operator. The run sets t.keepCleanupOff, and never turns the cleanup on.
//   - If a server runs Lictor, it was probably an earlier run. The cleanup is turned on at the end.

// cleanupSetting is a value of autopilot's CleanupDeadServers.
type cleanupSetting int

const (
	cleanupOff cleanupSetting = iota
	cleanupOn
)

// suspendCleanup turns the cleanup off, before servers are replaced.
func (t *takeover) suspendCleanup(allRunConsul bool) error {
	changed, err := t.setCleanup(cleanupOff)
	if err != nil {
		return err
	}
	if !changed { // the cleanup was off already
		t.keepCleanupOff = allRunConsul
		return nil
	}
	t.say("Stopped servers now stay in the cluster (autopilot cleanup_dead_servers is off until the takeover is finished).")
	t.say("If you abandon the takeover, turn it back on:\n  %s", t.cleanupCommand(cleanupOn))
	return nil
}

// setCleanup turns the cleanup on or off, and records whether the reminder is due. changed is false if the setting already had
// that value.
func (t *takeover) setCleanup(to cleanupSetting) (changed bool, err error) {
	enabled := to == cleanupOn
	op := t.c.Operator()
	conf, err := op.AutopilotGetConfiguration(nil)
	if err != nil {
		return false, err
	}
	changed = conf.CleanupDeadServers != enabled
	if changed {
		// A write that returns an error may or may not have been applied. So after an error, the cleanup may be off.
		t.cleanupReminderDue = true
		conf.CleanupDeadServers = enabled
		written, err := op.AutopilotCASConfiguration(conf, nil)
		if err != nil {
			return false, err
		}
		if !written {
			return false, errors.New("someone else changed it: try again")
		}
	}
	t.cleanupReminderDue = !enabled
	return changed, nil
}

// restoreCleanup turns the cleanup on at the end, unless t.keepCleanupOff is set. It also prints how to undo that, because the
// guess that an earlier run had turned the cleanup off may be wrong.
func (t *takeover) restoreCleanup() error {
	if t.keepCleanupOff {
		return nil
	}
	changed, err := t.setCleanup(cleanupOn)
	if changed {
		t.say("Autopilot removes failed servers again (cleanup_dead_servers). If you had turned that off yourself:\n  %s",
			t.cleanupCommand(cleanupOff))
	}
	return err
}

// remindOfCleanup says that the cleanup is off, and how to turn it on, if that reminder is due.
func (t *takeover) remindOfCleanup() {
	if !t.cleanupReminderDue {
		return
	}
	t.cleanupReminderDue = false
	if t.keepCleanupOff {
		// An earlier run may have exited before any server was replaced. Then the setting is not the operator's choice after all.
		t.say("Autopilot is not removing failed servers (cleanup_dead_servers). The setting was already off. If an earlier run "+
			"turned it off, wait until no server is being replaced, and run:\n"+
			"  %s", t.cleanupCommand(cleanupOn))
		return
	}
	t.say("Autopilot is not removing failed servers (cleanup_dead_servers). Finishing the takeover turns it back on. To do "+
		"that yourself, wait until no server is being replaced, and run:\n"+
		"  %s", t.cleanupCommand(cleanupOn))
}

// cleanupCommand returns the command that turns the cleanup on or off, at the agent that this command asks.
func (t *takeover) cleanupCommand(to cleanupSetting) string {
	return fmt.Sprintf("%s operator autopilot set-config -cleanup-dead-servers=%t -http-addr=%s", cli.Program, to == cleanupOn, shell.Word(t.c.Addr))
}

// Package agent has the commands that start an agent, and those that ask or tell a running one: members, join, reload, monitor,
// debug and others. The command agent owns the process: it handles signals, and reports to systemd or the service manager.
package agent

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{
		agentCommand, initCommand, validateCommand, reloadCommand, leaveCommand, infoCommand, monitorCommand, debugCommand,
		membersCommand, joinCommand, forceLeaveCommand, eventCommand, rttCommand,
	}
}

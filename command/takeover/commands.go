// Package takeover has the command that replaces the servers of a running Consul cluster with Lictor, one at a time, or takes
// the way back.
package takeover

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{takeoverCommand}
}

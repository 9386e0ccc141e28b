// Package takeover has the command that replaces the servers of a running Consul cluster with Lictor, one at a time, or rolls
// that back (-back). A rollback is possible until the operator ends the takeover.
package takeover

import "lictor/command/cli"

// Commands returns the commands of this package.
func Commands() []*cli.Command {
	return []*cli.Command{takeoverCommand}
}

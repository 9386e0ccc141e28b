// Lictor is a drop-in replacement for Consul: a cluster agent for service discovery, health checks and a key-value store,
// whose gossip, RPC and API can be encrypted and authenticated.
//
// This one program is both the agent ("lictor agent") and the command line that operates it. "lictor help" lists the
// commands, which package command implements.
package main

import (
	"context"
	"os"

	"lictor/command"
)

func main() {
	os.Exit(command.Main(context.Background(), command.Args()))
}

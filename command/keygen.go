package command

import (
	"encoding/base64"

	"lictor/gossip"
)

var keygenCommand = &command{
	name:     "keygen",
	synopsis: "Make a gossip key",
	about:    "Prints a new gossip encryption key: 32 random bytes as base64. Put it into the encrypt setting of every agent, or install it in a running cluster with keyring -install.",
	takes:    between(0, 0, "keygen takes no arguments"),
	run: func(in *invocation) int {
		return in.print(base64.StdEncoding.EncodeToString(gossip.NewKey()))
	},
}

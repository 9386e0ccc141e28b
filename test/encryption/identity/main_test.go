// Package identity tests whole agents that get their certificates and gossip keys from the cluster: creating and joining a cluster,
// rotation, revocation and eviction. It also checks that no secret gets into a log or an answer.
package identity

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

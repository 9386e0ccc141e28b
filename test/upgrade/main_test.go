// Package upgrade tests that data, configurations and running programs survive a restart, an upgrade, and a takeover from Consul.
package upgrade

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

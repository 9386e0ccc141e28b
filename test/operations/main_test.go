// Package operations tests what an operator does with whole agents: starting them, linking datacenters by network areas, backups,
// monitoring and full disks. It also runs the samples and commands of the manual.
package operations

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

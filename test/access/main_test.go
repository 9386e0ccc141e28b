// Package access tests access control with whole agents: what a token or a certificate permits, what ends when a right is withdrawn,
// and what the audit log records.
package access

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

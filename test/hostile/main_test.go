// Package hostile tests that whole agents withstand hostile peers: malformed input, floods, forged gossip and stolen certificates.
package hostile

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

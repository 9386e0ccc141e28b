// Package encryption tests gossip encryption and TLS with whole agents whose keys and certificates the operator provides: which peers
// are refused, what a reload changes, and what the status says. The scripts in testdata follow the guides, and can run one at a time:
//
//	go test ./test/encryption -run Scripts/guide/gossip-upshift
package encryption

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

// Package streaming tests the streams by which client agents follow services: at a
// server with the gRPC library, which Consul's agents use, and through
// Lictor's client agents.
package streaming

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

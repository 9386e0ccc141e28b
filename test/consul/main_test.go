package consul_test

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(2)
	os.Exit(harness.Main(m))
}

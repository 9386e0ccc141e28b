package route_test

import (
	"flag"
	"os"
	"testing"
)

// TestMain runs many tests at once, because most of them wait.
func TestMain(m *testing.M) {
	flag.Set("test.parallel", "16")
	flag.Parse()
	os.Exit(m.Run())
}

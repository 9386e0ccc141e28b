// Package filters_test sends each selector with each operator to each route that takes ?filter. The selectors are those of Consul's
// documentation, and all others that the JSON of the answers has. One test compares the results with those of the real Consul. The
// others need no Consul: they cover the fields and routes that old releases of Consul lack, and the limits.
package filters_test

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

type object = map[string]any

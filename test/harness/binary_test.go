package harness

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// go test must not answer from its cache after any kind of source of the program has changed.
func TestSourcesOfTheProgram(t *testing.T) {
	sources, err := listSources()
	Must(t, err)
	for _, source := range sources {
		if _, err := os.Stat(source); err != nil {
			t.Error(err)
		}
	}
	for _, want := range []string{"go.mod", "main.go", "rpc", "tlsutil/load.go", "agent/ui/static/page.js"} {
		path, err := filepath.Abs(filepath.Join("../..", want))
		Must(t, err)
		if !slices.Contains(sources, path) {
			t.Errorf("%s is not among the %d sources", want, len(sources))
		}
	}
}

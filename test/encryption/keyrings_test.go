package encryption

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"lictor/test/harness"
)

// removeKeyrings removes an agent's keyring files: the documented way to give
// it another key.
func removeKeyrings(a *harness.Agent) error {
	files, err := filepath.Glob(filepath.Join(a.DataDir(), "serf", "*.keyring"))
	for _, f := range files {
		err = errors.Join(err, os.Remove(f))
	}
	return err
}

var fingerprint = regexp.MustCompile(`\b[0-9a-f]{8,64}\b`)

// fingerprints are the different key fingerprints in a log line.
func fingerprints(line string) []string {
	found := fingerprint.FindAllString(line, -1)
	slices.Sort(found)
	return slices.Compact(found)
}

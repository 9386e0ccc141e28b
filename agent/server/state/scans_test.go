package state_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// scannedTables are the tables that a write may go through, with the reason why they stay small.
var scannedTables = map[string]string{
	"tableAreas":       "there is one for each other datacenter",
	"tableCARoots":     "a change of the CA adds one, and removes the old one at its end",
	"tableJoinTokens":  "there are at most maxJoinTokens",
	"tableRevocations": "only an eviction adds one, and it removes those whose certificates have expired",
}

// A server applies one write at a time. So no write may take longer with more nodes, services, sessions or tokens that it does not
// concern: it finds its objects in an index.
func TestNoWriteScansALargeTable(t *testing.T) {
	t.Parallel()
	scan := regexp.MustCompile(`(table\w+)\.list\(w\.Txn, \w+\)`) // a lookup without arguments
	files, err := filepath.Glob("*.go")
	must(t, err)
	found := map[string]bool{}
	for _, file := range files {
		code, err := os.ReadFile(file)
		must(t, err)
		for _, match := range scan.FindAllStringSubmatch(string(code), -1) {
			found[match[1]] = true
			if scannedTables[match[1]] == "" {
				t.Errorf("%s: %s goes through the whole table: add an index, or a reason to scannedTables", file, match[0])
			}
		}
	}
	for table := range scannedTables {
		if !found[table] {
			t.Errorf("no write scans %s: remove it from scannedTables", table)
		}
	}
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// measured returns a row that costs the peer 100 µs.
func measured(name string, size int, cost float64, bytes int64) result {
	return result{Scene: "s", Size: size, Row: name, Unit: microseconds, Programs: []figure{{Cost: cost, Bytes: bytes}, {Cost: 100, Bytes: bytes}}}
}

func TestReport(t *testing.T) {
	peerFails, weFail, bulk := measured("login", 10, 500, 0), measured("broken", 10, 0, 0), measured("restore", 1000, 90, 0)
	peerFails.Programs[1].Error, weFail.Programs[0].Error, bulk.Bulk = "no such\nmethod", "status 500", true
	if peerFails.failure() != nil || weFail.failure() == nil {
		t.Errorf("the failures are %v and %v, want only the second", peerFails.failure(), weFail.failure())
	}
	var b strings.Builder
	printReport(&b, []result{
		measured("scan", 1000, 300, 50), measured("scan", 10, 30, 50),
		measured("list", 10, 20, 100), measured("list", 1000, 400, 10_000),
		measured("restore", 10, 10, 0), bulk,
		measured("noise", 10, -5, 0), peerFails, weFail,
	})
	rows, summary, _ := strings.Cut(b.String(), "## Summary")
	for _, c := range []struct{ part, want string }{
		{rows, "|  | s/10/login | 500 µs |  | no figure for the peer: no such method |"},
		{rows, "|  | s/10/broken |  | 100 µs | FAILED: status 500 |"},
		{rows, "| s/1000/list | 10 | 20.0 | 100.0 |  |"},
		{rows, "| s/1000/restore | 10 | 9.0 | 100.0 (of the data) |  |"},
		{summary, "Rows: 9. Failed: 1. With a ratio: 6."},
		{summary, "Median ratio: 0.60. Above 1: 2. Above 0.5: 3."},
		{summary, "--- |\n| 4.00 | s/1000/list |"},
		{summary, "Operations at two sizes: 3. Growing over 2 times as fast as their answers: 1."},
		{summary, "| s/1000/scan | 10 | 10.0 | 1.0 | **faster** |"},
	} {
		if !strings.Contains(c.part, c.want) {
			t.Errorf("want %q in\n%s", c.want, c.part)
		}
	}
}

func TestLaterResultReplacesEarlierOne(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results.json")
	var lines []byte
	for _, r := range []result{measured("get", 10, 1, 0), measured("put", 10, 2, 0), measured("get", 10, 3, 0)} {
		lines = append(append(lines, toJSON(r)...), '\n')
	}
	if err := os.WriteFile(file, lines, 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := readResults([]string{file})
	if err != nil || len(got) != 2 || got[1].Programs[0].Cost != 3 {
		t.Errorf("got %v and the error %v, want put and the second get", got, err)
	}
}

func TestCountItems(t *testing.T) {
	for answer, want := range map[string]int{
		`[]`: 0, `[{}, {}]`: 2, `{"web": [], "db": [], "consul": []}`: 3, "a\nb\n": 2,
		`{"Service": "db", "Nodes": [{}]}`: 1, `{"Results": null, "Errors": [{}]}`: 0,
	} {
		if got := countItems([]byte(answer)); got != want {
			t.Errorf("%s has %d items, want %d", answer, got, want)
		}
	}
}

package main

import (
	"regexp"
	"strings"
	"testing"
)

// The files in testdata are what go test -json printed about small packages.
func TestProgress(t *testing.T) {
	const good, bad, crash = "cat testdata/good.json", "cat testdata/bad.json; exit 1", "cat testdata/crash.json; exit 1"
	for _, c := range []struct {
		command string
		runs    int
		fails   bool
		want    []string
	}{
		{good, 1, false, []string{`(?m)^ +\d+s  m/a$`, `(?m)^ +\d+s  m/a: ok, `, `  2 tests passed, 0 failed, 1 skipped \(TestAway: no moon\)\n$`}},
		{bad, 1, true, []string{`(?m)^ +\d+s  m/a: ok, `, `b_test.go:4: why\n--- FAIL: TestBad`, `m/b: FAILED, `, `undefined: undefined`,
			`\nTestBad: b_test.go:4: why\n +\d+s  3 tests passed, 2 failed \(m/c; m/b TestBad\), 1 skipped .*\n$`}},
		{bad, 2, true, []string{`run 1 of 2: 3 tests passed, 2 failed`, `(?m)^ +2/2 +[\d.]+s +[\d.]+s  m/b TestBad$`,
			`(?m)^ +0/2 .* m/a TestGood$`, `\n0 of 2 runs passed\n$`}},
		{crash, 1, true, []string{`b_test.go:5: before\npanic: a goroutine\n`, `  0 tests passed, 1 failed \(m/b\)`}},
		{good, 2, false, []string{`\n2 of 2 runs passed\n$`}},
	} {
		var out strings.Builder
		err := progress([]string{"sh", "-c", c.command}, c.runs, c.runs > 1, &out)
		if (err != nil) != c.fails {
			t.Errorf("%s: %v", c.command, err)
		}
		for _, want := range c.want {
			if !regexp.MustCompile(want).MatchString(out.String()) {
				t.Errorf("%s: no %q in\n%s", c.command, want, &out)
			}
		}
		if strings.Contains(out.String(), "quiet") {
			t.Errorf("%s: the log of a test that passed is shown:\n%s", c.command, &out)
		}
	}
}

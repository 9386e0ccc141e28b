//go:build linux && site

package site

import (
	"regexp"
	"slices"
	"strings"

	"lictor/test/harness/manual"
)

// example returns a block of the manual, and notes that the site runs it. Only the control needs other addresses than the manual's.
func (s *site) example(page, heading, language string) string {
	s.t.Helper()
	code := manual.Block(s.t, page, heading, language)
	s.examples = append(s.examples, code)
	if s.network != manualNetwork {
		code = regexp.MustCompile(`\b10\.0\.0\.[1-9]`).ReplaceAllStringFunc(code, func(ip string) string {
			return s.network + strings.TrimPrefix(ip, manualNetwork)
		})
	}
	return code
}

// codeBlock matches a block of code in a page. The submatch is the code.
var codeBlock = regexp.MustCompile("(?ms)^ *```[a-z]*\n(.*?)```")

// requireExamples fails if the site does not run a block of monitoring.md, or a block of programs.md whose heading or code names a program
// of the site.
func (s *site) requireExamples() {
	if s.isControl {
		return
	}
	programs := []string{"curl"}
	for _, d := range s.daemons {
		programs = append(programs, regexp.QuoteMeta(d.name))
	}
	namesProgram := regexp.MustCompile(`(?i)\b(` + strings.Join(programs, "|") + `)\b`).MatchString
	s.requireBlocks("guides/programs.md", func(heading, code string) bool { return namesProgram(heading) || namesProgram(code) })
	s.requireBlocks("guides/monitoring.md", func(string, string) bool { return true })
}

func (s *site) requireBlocks(page string, mustRun func(heading, code string) bool) {
	for section := range strings.SplitSeq(manual.Read(s.t, page), "\n## ") {
		heading, text, _ := strings.Cut(section, "\n")
		for _, block := range codeBlock.FindAllStringSubmatch(text, -1) {
			if code := block[1]; mustRun(heading, code) && !slices.Contains(s.examples, code) {
				s.t.Errorf("the site does not run this example under %q in docs/%s:\n%s", heading, page, code)
			}
		}
	}
}

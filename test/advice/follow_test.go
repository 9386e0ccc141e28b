package advice

import (
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness"
)

// advised returns the first match of pattern in a message, or its first group if it has one. Line breaks in the message count as spaces.
func advised(t *testing.T, message, pattern string) string {
	t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(strings.Join(strings.Fields(message), " "))
	if m == nil {
		t.Fatalf("the message does not advise %q:\n%s", pattern, message)
	}
	return m[min(1, len(m)-1)]
}

// advisedCommand returns the arguments of the command "lictor NAME" in a message: the name, and the flags and placeholders that follow it.
// replacements are pairs of a placeholder and its value.
func advisedCommand(t *testing.T, message, name string, replacements ...string) []string {
	t.Helper()
	line := advised(t, message, `lictor (`+name+`(?: (?:-[a-z]|@?[A-Z]{2})(?:[^ ]*[^ .,:;)"])?)*)`)
	return strings.Fields(strings.NewReplacer(replacements...).Replace(line))
}

// followCommand runs the command "lictor NAME" of a message against an agent, and returns its output. The command must succeed.
func followCommand(t *testing.T, a *harness.Agent, message, name string, replacements ...string) string {
	t.Helper()
	args := advisedCommand(t, message, name, replacements...)
	r, err := a.CLI(a.Dir, args...)
	if err != nil || r.Code != 0 {
		t.Fatalf("%s: the advised command %q exits with %d (%v):\n%s%s", a.Name, args, r.Code, err, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

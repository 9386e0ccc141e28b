package harness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"testing"
)

// Consul returns the program of the real Consul that LICTOR_TEST_CONSUL names, for Agent.Run. It skips t if the
// variable is not set.
func Consul(t testing.TB) string {
	t.Helper()
	program := os.Getenv("LICTOR_TEST_CONSUL")
	if program == "" {
		t.Skip("make test-consul runs it, with the real Consul")
	}
	program, err := exec.LookPath(program)
	if err != nil {
		t.Fatalf("LICTOR_TEST_CONSUL: %v", err)
	}
	return program
}

// Run sets the program of every later start: one that Consul returned, or "" for lictor. The configuration and the
// data stay. Keys that Consul 1.7.3 does not know are left out of what the harness itself configures, not of what Set
// and Config were given: acl.tokens.master, say, is a key that all releases know, and initial_management is not.
func (a *Agent) Run(program string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.program, a.consul = program, a.consul || program != ""
}

// RunsConsul reports whether the agent has a process, and that is one of Consul.
func (a *Agent) RunsConsul() bool {
	p := a.process()
	return p != nil && p.consul
}

func (a *Agent) wasConsul() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.consul
}

// decodingError matches a line in which Consul says that it cannot decode a message, a log entry or a snapshot. Its decoder also reports the
// errors of a connection, but without this prefix.
var decodingError = regexp.MustCompile(`(?m)^.*(codec\.decoder|failed to decode request).*$`)

// unreadableProbe matches the line for an encrypted test ping, which a member without the key must not be able to decode.
var unreadableProbe = regexp.MustCompile(`memberlist: Failed to decode indirect ping request: .*hex: c1`)

// DecodingErrors returns the first such line of each agent that has run Consul.
func (c *Cluster) DecodingErrors() error {
	var errs []error
	for _, a := range c.Agents() {
		if !a.wasConsul() {
			continue
		}
		if lines := slices.DeleteFunc(decodingError.FindAllString(a.log.String(), -1), unreadableProbe.MatchString); len(lines) > 0 {
			errs = append(errs, fmt.Errorf("Consul on %s could not decode something: %s", a.Name, lines[0]))
		}
	}
	return errors.Join(errs...)
}

// startCrash is what a client of Consul 1.7 prints if it crashes while it starts. With access control, that happens now
// and then: it looks for a server before it has its list of servers.
var startCrash = regexp.MustCompile(`panic: runtime error: [^\n]*\n\[signal [^\n]*\n\ngoroutine \d+ \[running\]:\n([^\n]+\n)*[^\n]*\.monitorACLMode\(`)

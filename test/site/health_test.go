//go:build linux && site

package site

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// checkHealth returns an error unless lictor health says what the programs experience. The other judges show that the programs use the
// live instances.
func (s *site) checkHealth(ctx context.Context) error {
	cmd := s.cli(ctx, s.app, s.managementToken, "health")
	report, _ := output(cmd)
	broken := s.brokenParts()
	if saysHealthy := cmd.ProcessState.ExitCode() == 0; saysHealthy != (len(broken) == 0) {
		return fmt.Errorf("should report %q, but exits with %d:\n%s", broken, cmd.ProcessState.ExitCode(), report)
	}
	for _, part := range broken {
		if !strings.Contains(report, part) {
			return fmt.Errorf("does not mention %q:\n%s", part, report)
		}
	}
	if s.record.inOutage(nil) {
		return nil // without a quorum, the command lists no instances
	}
	return s.fleet.compare(s.passingInstances(ctx))
}

// brokenParts returns the words that the report must contain.
func (s *site) brokenParts() (parts []string) {
	if s.record.inOutage(nil) {
		parts = append(parts, "Writes are failing")
	}
	for _, h := range s.agentHosts() {
		if s.record.inOutage(h) {
			parts = append(parts, h.name)
		}
	}
	if len(s.fleet.crashed) > 0 {
		parts = append(parts, "web")
	}
	return parts
}

// passingInstances returns the addresses of the instances that "lictor health web" lists as passing.
func (s *site) passingInstances(ctx context.Context) (addresses []string) {
	table, _ := output(s.cli(ctx, s.app, s.managementToken, "health", "web")) // the exit status is 2 if an instance fails
	for line := range strings.Lines(table) {
		cells := strings.Fields(line) // instance, node, state
		if len(cells) < 3 || cells[2] != "passing" {
			continue
		}
		if n := slices.IndexFunc(s.fleet.started, func(i *instance) bool { return i.id == cells[0] }); n >= 0 {
			addresses = append(addresses, s.fleet.started[n].address())
		}
	}
	return addresses
}

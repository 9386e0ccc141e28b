//go:build linux && site

package site

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"lictor/test/harness"
	"lictor/test/harness/manual"
)

// strictExceptBridge is the end of lictor encryption status. The one open port is the DNS that programs.md opens for containers.
const strictExceptBridge = `\nEverything is strict between agents\.\nOpen to the network without encryption: DNS on docker\.\n$`

// checklist has a row for each lictor command in production.md.
var checklist = map[string]struct {
	prints      string // a regular expression for the output
	onEachAgent bool   // otherwise the command runs on the first server
	isRefused   bool   // the command runs without a token, and must fail
}{
	"lictor operator autopilot state": {prints: `Failure Tolerance: +1\n`},
	"lictor snapshot save FILE":       {prints: `Saved and verified`},
	"lictor validate /etc/lictor.d":   {prints: `^Configuration is valid!\n$`, onEachAgent: true},
	"lictor encryption verify":        {prints: `Strict: all 5 live members`},
	"lictor encryption status":        {prints: strictExceptBridge, onEachAgent: true},
	"lictor kv put test 1":            {prints: `Permission denied`, onEachAgent: true, isRefused: true},
	"lictor snapshot list":            {prints: `The latest is lictor-dc1-.*\.snap`},
	"lictor health":                   {prints: `^Everything is healthy\.\n$`, onEachAgent: true},
}

// checkNewCluster follows the checklist, and also requires that the job of monitoring.md scrapes all agents and raises no alert.
func checkNewCluster(s *site) {
	s.followChecklist()
	p := s.prometheus()
	s.awaitJudges([]judge{
		{scrapes, func(ctx context.Context) error { return p.checkAgents(ctx, manualJob) }},
		{alerts, p.checkNoAlert},
	})
}

// followChecklist runs the lictor commands of production.md.
func (s *site) followChecklist() {
	commands := regexp.MustCompile("`lictor [^`]*`").FindAllString(manual.Read(s.t, "guides/production.md"), -1)
	for i, quoted := range commands {
		commands[i] = strings.Trim(quoted, "`")
	}
	if got, want := slices.Sorted(slices.Values(commands)), slices.Sorted(maps.Keys(checklist)); !slices.Equal(got, want) {
		s.t.Fatalf("production.md has the commands %q, but the test knows %q", got, want)
	}
	var judges []judge
	for _, command := range commands {
		hosts := s.servers[:1]
		if checklist[command].onEachAgent {
			hosts = s.agentHosts()
		}
		for _, h := range hosts {
			judges = append(judges, judge{subject(command + " on " + h.name), func(context.Context) error { return s.checkCommand(h, command) }})
		}
	}
	s.awaitJudges(judges)
	s.requireClosedPorts()
}

func (s *site) checkCommand(h *host, command string) error {
	want, token := checklist[command], s.managementToken
	if want.isRefused {
		token = ""
	}
	out, err := s.typeLines(h, token, command)
	if (err != nil) != want.isRefused || !regexp.MustCompile(want.prints).MatchString(out) {
		return fmt.Errorf("want %+v, got the error %v and this output:\n%s", want, errors.Unwrap(err), out)
	}
	return nil
}

// requireClosedPorts fails if plain HTTP, DNS or the local RPC listen on the network address of an agent.
func (s *site) requireClosedPorts() {
	for _, h := range s.agentHosts() {
		for _, port := range []string{harness.HTTPPort, "8600", harness.LocalPort} {
			conn, err := s.workstation.dial(s.ctx, "tcp", net.JoinHostPort(h.ip, port))
			if err == nil {
				conn.Close()
			}
			if !errors.Is(err, syscall.ECONNREFUSED) {
				s.t.Errorf("port %s of %s should refuse other machines, but the error is %v", port, h.name, err)
			}
		}
	}
}

//go:build linux && site

package site

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"lictor/test/harness"
)

// cli returns a command of the product that runs on a host, and calls the agent there.
func (s *site) cli(ctx context.Context, h *host, token string, args ...string) *exec.Cmd {
	cmd := h.command(ctx, slices.Concat(h.asMachine(), []string{s.program}, args)...)
	cmd.Env = append(cmd.Env, "CONSUL_HTTP_TOKEN="+token)
	return cmd
}

// typeLines runs shell commands of the manual on a host, and returns what they have printed.
func (s *site) typeLines(h *host, token, lines string) (string, error) {
	ctx, cancel := context.WithTimeout(s.ctx, harness.Patience)
	defer cancel()
	cmd := h.command(ctx, append(h.asMachine(), "sh", "-ec", strings.ReplaceAll(lines, "/etc/lictor.d", configDir))...)
	cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(s.program)+":"+os.Getenv("PATH"), "CONSUL_HTTP_TOKEN="+token)
	return output(cmd)
}

// operate runs a command with the management token. The command must succeed at the first try.
func (s *site) operate(h *host, args ...string) {
	s.t.Helper()
	s.must(s.tryToOperate(h, args...))
}

// operateUntilOK is operate for a cluster that is starting.
func (s *site) operateUntilOK(h *host, args ...string) {
	s.t.Helper()
	harness.Await(s.t, "the cluster to start", func() error { return s.tryToOperate(h, args...) })
}

func (s *site) tryToOperate(h *host, args ...string) error {
	ctx, cancel := context.WithTimeout(s.ctx, harness.Patience)
	defer cancel()
	_, err := output(s.cli(ctx, h, s.managementToken, args...))
	return err
}

// replaceInstances replaces the oldest instances of each client. The old ones stop when no program uses them any more.
func (s *site) replaceInstances(perClient int) {
	s.t.Helper()
	var retired []*instance
	for _, h := range s.clients() {
		oldest := s.fleet.liveOn(h)[:perClient]
		s.deregister(h, oldest)
		s.register(h, s.startInstances(h, perClient))
		retired = append(retired, oldest...)
	}
	s.settle()
	s.stopInstances(retired)
}

func (s *site) leader() *host {
	address := harness.LeaderOf(s.t, s.cluster).IP
	return s.servers[slices.IndexFunc(s.servers, func(h *host) bool { return h.ip == address })]
}

func (s *site) stopAgent(h *host, signal syscall.Signal) {
	s.t.Helper()
	s.record.beginOutage(h)
	_, err := h.agent.Stop(signal)
	s.must(err)
}

// startAgents starts agents that were stopped. The outage of each ends as soon as its API answers.
func (s *site) startAgents(hosts ...*host) {
	s.t.Helper()
	for _, h := range hosts {
		s.must(h.agent.Launch())
	}
	for _, h := range hosts {
		s.must(h.agent.Ready())
		s.record.endOutage(h)
	}
}

// awaitSpareServer follows "Wait for a server" in maintenance.md.
func (s *site) awaitSpareServer() {
	s.t.Helper()
	time.Sleep(5 * time.Second) // real time: the guide says that autopilot's state may be out of date until then
	harness.Await(s.t, "the cluster to have a server to spare", func() error {
		var health struct{ FailureTolerance int }
		err := s.servers[0].agent.GetJSON("/v1/operator/autopilot/health", &health)
		if health.FailureTolerance < 1 {
			return errors.Join(fmt.Errorf("the failure tolerance is %d", health.FailureTolerance), err)
		}
		return nil
	})
}

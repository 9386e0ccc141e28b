package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi"
	"lictor/rpc/wire"
)

var secureCommand = &command{
	name:     "secure",
	synopsis: "Encrypt all traffic of a running cluster, from plaintext to strict",
	example:  "secure\nsecure -plan\nsecure -yes -wait=30m",
	about: "Takes a running cluster from plaintext to strict encryption, step by step. No agent restarts, and no request fails. " +
		"The servers make a CA and a gossip key, and give every agent a certificate. Then all agents encrypt what they send, and then they refuse plaintext. " +
		"The cluster takes a step only when every agent has taken the one before. At the end, the command tests the ports of all agents.\n" +
		"Run it on any agent. If it is interrupted, the cluster stays at a step that works, and the same command goes on from there.\n" +
		"The exit status is 0 if the cluster has reached the target, 2 if it still waits for agents, and 1 after an error.",
	reaches: theAPI,
	values:  complete.Flags{"-to": complete.PredictSet(secureTargets...)},
	names:   nameSources{"-except": memberNames},
	define: func(fs *flag.FlagSet) action {
		s := &securing{}
		fs.StringVar(&s.to, "to", wire.SecureStrict.String(), "The `step` to reach: ready (agents have certificates, and accept both plaintext and encryption), sending (they encrypt what they send), strict (they refuse plaintext), or plain.")
		fs.BoolVar(&s.plan, "plan", false, "Show what would happen and what is in the way. Change nothing.")
		fs.BoolVar(&s.config, "config", false, "Show which lines in the configuration of the agents say less than the cluster has decided. They have no effect.")
		fs.BoolVar(&s.yes, "yes", false, "Do not ask.")
		fs.BoolVar(&s.lower, "allow-lower-security", false, "Let -to choose a lower step than the cluster has reached. Traffic is then less protected.")
		fs.Var(&s.api, "api", "Also serve the HTTPS API on every agent (port 8501). With -api=only-https, plain HTTP is closed to other machines: check first that no program needs it. With -api=own, the configuration of each agent decides again.")
		fs.Var(&s.except, "except", "Do not wait for the agent `node`. It may be cut off. Can be given several times.")
		fs.DurationVar(&s.wait, "wait", 10*time.Minute, "How long to wait while no agent makes progress.")
		fs.BoolVar(&s.json, "json", false, "Print only the result, as JSON. Needs -yes or -plan.")
		return func(in *invocation) int {
			if s.target = wire.ParseSecureStep(s.to); !slices.Contains(secureTargets, s.to) {
				return in.fail("-to must be one of %s", strings.Join(secureTargets, ", "))
			}
			if s.json && !s.yes && !s.plan && !s.config {
				return in.fail("-json needs -yes or -plan, because there is nobody to ask")
			}
			s.in, s.term = in, in.env.terminal()
			s.c = in.connectAPI(context.WithoutCancel(in.ctx)) // after Ctrl-C, the cluster has to be told
			return s.run(in.ctx)
		}
	},
}

var secureTargets = []string{wire.SecurePlain.String(), wire.SecureReady.String(), wire.SecureSending.String(), wire.SecureStrict.String()}

const securePath = "/v1/operator/secure"

// securing is one run of the command secure.
type securing struct {
	to                     string
	target                 wire.SecureStep
	plan, yes, lower, json bool
	config                 bool
	except                 list
	api                    apiMode
	wait                   time.Duration

	in   *invocation
	c    *httpClient
	term terminal
}

// apiMode is the flag -api. Without a value, it means https.
type apiMode string

func (m *apiMode) String() string   { return string(*m) }
func (m *apiMode) IsBoolFlag() bool { return true }
func (m *apiMode) Set(text string) error {
	if text == "true" {
		text = wire.APIHTTPS.String()
	}
	if _, known := wire.ParseSecureAPI(text); !known {
		return errors.New("must be https, only-https or own")
	}
	*m = apiMode(text)
	return nil
}

// apiTexts say what the values of -api do.
var apiTexts = map[apiMode]string{
	apiMode(wire.APIHTTPS.String()):        "All agents also serve the HTTPS API, on port 8501.",
	apiMode(wire.APIOnlyHTTPS.String()):    "All agents serve the HTTPS API, on port 8501, and close plain HTTP to other machines.",
	apiMode(wire.APIAsConfigured.String()): "The configuration of each agent decides again how it serves the API.",
}

// secureResult is the output of -json.
type secureResult struct {
	Target      string
	Reached     bool
	Problems    []encryption.Obstacle // before the first change
	Datacenters []wire.SecureSummary  // nil with -plan
	Proof       []*proof.Report       // for each datacenter; nil unless the target is strict
}

func (s *securing) run(ctx context.Context) int {
	if s.config {
		return s.outdated()
	}
	found, err := s.look(ctx)
	if err != nil {
		return s.in.fail("Error asking for the agents of the cluster: %s", err)
	}
	result := &secureResult{Target: s.to, Problems: found.Obstacles}
	for _, name := range found.unknown(s.except) {
		s.say("-except=%s: no agent and no datacenter has this name.", name)
	}
	s.say("%s", strings.TrimSuffix(found.text(s.target), "\n"))
	if s.api != "" {
		s.say("\n%s", apiTexts[s.api])
	}
	switch {
	case found.reached(s.target) && s.api == "" && len(found.noAgents(s.except)) == 0:
		result.Reached = true
		s.say("\nEvery agent is at the step %q already.", s.to)
		return s.finish(ctx, result, found.datacenters())
	case s.plan && s.json:
		return s.in.printJSON(result, 2)
	case s.plan && found.refused != "":
		s.say("Nothing was changed.")
		return 0
	case s.plan:
		s.say("Nothing was changed. To begin, run the same command without -plan.")
		return 0
	case found.refused != "":
		return s.in.fail("Error changing the encryption of the cluster: %s", found.refused)
	case found.Highest > s.target && found.isClient(s.c):
		return s.in.fail("Only a server can lower the encryption of the cluster. Run the same command on one.")
	case !s.yes && !s.agreed(ctx, found):
		s.say("Nothing was changed.")
		return 1
	}
	if err := s.begin(); err != nil {
		return s.in.fail("Error changing the encryption of the cluster: %s", s.in.reason(err))
	}
	if result.Datacenters, err = s.follow(ctx, found.start(s.target)); err != nil {
		if errors.Is(err, context.Canceled) {
			return s.hold()
		}
		if s.json {
			return max(2, s.in.printJSON(result, 2))
		}
		s.in.fail("%s", err)
		return 2
	}
	result.Reached = true
	return s.finish(ctx, result, found.datacenters())
}

// outdated prints the settings of agents that the cluster has overruled.
func (s *securing) outdated() int {
	status, err := s.status()
	if err != nil {
		return s.in.fail("Error asking how the agents are configured: %s", s.in.reason(err))
	}
	list := []wire.SecureOutdated{}
	for _, dc := range status.Datacenters {
		list = append(list, dc.Outdated...)
	}
	if s.json {
		return s.in.printJSON(list, 2)
	}
	if len(list) == 0 {
		s.say("No file has to change: agents keep what the cluster has decided in their data_dir.")
	}
	for _, o := range list {
		s.say("%s:", o.Node)
		for _, line := range o.Lines {
			s.say("  %s", line)
		}
	}
	return 0
}

// say prints a text for people.
func (s *securing) say(format string, args ...any) {
	if !s.json {
		s.in.ui.Output(cleanText(fmt.Sprintf(format, args...)))
	}
}

// agreed asks the operator. A lower target needs more than a letter.
func (s *securing) agreed(ctx context.Context, found *foundCluster) bool {
	question, want := "Encrypt the cluster now? [y/N] ", []string{"y", "yes"}
	switch {
	case found.reached(s.target) && s.api == "":
		question = fmt.Sprintf("Do without %s from now on? Nobody waits for it any more, nor trusts its CA if it is off. [y/N] ", strings.Join(found.noAgents(s.except), ", "))
	case found.reached(s.target):
		question = "Change the API of all agents now? [y/N] "
	case found.Highest > s.target:
		question, want = fmt.Sprintf("This lowers the encryption of the cluster. To go on, type %q: ", s.to), []string{s.to}
	}
	answer := make(chan string, 1)
	go func() { answer <- s.in.ask("\n" + question) }()
	select {
	case <-ctx.Done():
		s.say("")
		return false
	case given := <-answer:
		yes := slices.Contains(want, given)
		s.lower = s.lower || yes && found.Highest > s.target
		return yes
	}
}

// begin gives the cluster its target.
func (s *securing) begin() error {
	path := securePath
	if s.lower || s.api == apiMode(wire.APIAsConfigured.String()) {
		path += "/lower"
	}
	var reply struct{ Unreachable []wire.SecureWaiting }
	if _, err := s.c.Raw().Write(path, map[string]any{"Target": s.to, "Except": s.except, "API": string(s.api)}, &reply, nil); err != nil {
		return err
	}
	for _, w := range reply.Unreachable {
		s.say("datacenter %s: %s", w.Datacenter, w.Why)
	}
	return nil
}

// hold is for an operator who interrupts the command. It lets the cluster stay at its step.
func (s *securing) hold() int {
	if _, err := s.c.Raw().Write(securePath, map[string]any{"Hold": true}, nil, nil); err != nil {
		return s.in.fail("\nInterrupted. The cluster could not be told to stop, and goes on to %q by itself: %s", s.to, s.in.reason(err))
	}
	s.in.ui.Error(fmt.Sprintf("\nInterrupted. The cluster stays at its present step, where all agents understand each other. To go on: %s secure", program))
	return 1
}

// status asks how far the cluster is.
func (s *securing) status() (*httpapi.SecureStatus, error) {
	var status httpapi.SecureStatus
	_, err := s.c.Raw().Query(securePath, &status, nil)
	return &status, err
}

// finish proves that the cluster is strict, if that was the target, and prints the result.
func (s *securing) finish(ctx context.Context, result *secureResult, dcs []string) int {
	code := 0
	if s.target == wire.SecureStrict {
		s.say("")
		for _, dc := range dcs {
			// A server tests more than a client agent: the gossip between datacenters, too.
			var report proof.Report
			if _, err := s.c.Raw().Write("/v1/operator/encryption/verify", nil, &report, (&api.WriteOptions{Datacenter: dc}).WithContext(ctx)); ctx.Err() != nil {
				return s.in.fail("\nInterrupted. The cluster has reached the step %q. Only the test of the ports is missing: %s encryption verify", s.to, program)
			} else if err != nil {
				return s.in.fail("The cluster has reached the step %q, but testing it in datacenter %s failed: %s", s.to, dc, s.in.reason(err))
			}
			result.Proof = append(result.Proof, &report)
			if !report.Strict {
				code = 2
			}
			s.say("%s: %s", report.Datacenter, proofSummary(&report))
		}
	}
	if s.json {
		return max(code, s.in.printJSON(result, 2))
	}
	return code
}

// proofSummary returns the result of a test of all ports, with the failures. If there are none, the first
// sentence says it all: the others are about agents that other datacenters test.
func proofSummary(r *proof.Report) string {
	if r.Strict && len(r.Verdict) > 0 {
		return r.Verdict[0]
	}
	var lines []string
	for _, m := range r.Members {
		for _, why := range m.Why {
			lines = append(lines, fmt.Sprintf("  %s (%s): %s", m.Name, m.Pool, why))
		}
	}
	if len(lines) > 0 {
		lines = slices.Insert(lines, 0, "Not strict:")
	}
	return strings.Join(append(lines, r.Verdict...), "\n")
}

package security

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
	"lictor/agent/httpapi/trust"
	"lictor/command/cli"
	"lictor/rpc/wire"
)

// This file has the command "secure". The command shows a plan (secure_plan.go), gives the servers the target step, and
// follows the progress (secure_follow.go). The servers take the steps themselves. If the target is strict, the command
// finally tests all ports.

var secureCommand = &cli.Command{
	Name:    "secure",
	Summary: "Encrypt all traffic between the agents of a running cluster",
	Example: "secure\nsecure -plan\nsecure -yes -wait=30m",
	About: "Takes a running cluster from plaintext to strict encryption, step by step. No agent restarts, and no request fails. The " +
		"servers create a CA and a gossip key, and give every agent a certificate. Then all agents encrypt what they send, and then " +
		"they refuse plaintext. The cluster moves to the next step only when every agent has completed the previous one. At the end, " +
		"the command tests the ports of all agents.\n" +
		"That covers gossip and RPC. The test also fails if plain HTTP is open to other machines: -api=only-https closes it. DNS is " +
		"never encrypted.\n" +
		"Run it on any agent. If it is interrupted, the cluster stays in a working state; run the same command again to continue.\n" +
		"The exit status is 0 if the cluster has reached the target, 2 if it is still waiting for agents or fails the test, and 1 " +
		"after an error.",
	Details:    "In the JSON, Problems lists what would stop the steps, and Forecast says why the test WillFail or MayFail.",
	Reaches:    cli.TheAPI,
	FlagValues: complete.Flags{"-to": complete.PredictSet(secureTargets...)},
	Names:      cli.NameSources{"-except": cli.MemberNames},
	Define: func(fs *flag.FlagSet) cli.Action {
		s := &secureRun{}
		fs.StringVar(&s.targetName, "to", wire.SecureStrict.String(),
			"The `step` to reach: ready (agents have certificates, and accept both plaintext and encryption), sending (they encrypt "+
				"what they send), strict (they refuse plaintext), or plain.")
		fs.BoolVar(&s.plan, "plan", false, "Show what would happen and what is in the way, without changing anything.")
		fs.BoolVar(&s.config, "config", false,
			"Show which lines in the agents' configuration are weaker than the cluster's settings. These lines have no effect.")
		fs.BoolVar(&s.yes, "yes", false, "Do not ask for confirmation.")
		fs.BoolVar(&s.allowLower, "allow-lower-security", false,
			"Let -to choose a lower step than the cluster has reached. Traffic is then less protected.")
		fs.Var(&s.api, "api",
			"Also serve the HTTPS API on every agent (port 8501). With -api=only-https, plain HTTP is closed to other "+
				"machines: check first that no program needs it. With -api=own, each agent's own configuration applies again.")
		fs.Var(&s.except, "except", "Do not wait for the agent `node`. It may be cut off. May be given several times.")
		cli.DurationVar(fs, &s.wait, "wait", 10*time.Minute, "Give up if no agent makes progress for this `duration`.")
		fs.BoolVar(&s.json, "json", false, "Print only the result, as JSON. Needs -yes or -plan.")
		return func(in *cli.Invocation) int {
			s.target = wire.ParseSecureStep(s.targetName)
			if !slices.Contains(secureTargets, s.targetName) {
				return in.Fail("-to must be one of %s", strings.Join(secureTargets, ", "))
			}
			if s.json && !s.yes && !s.plan && !s.config {
				return in.Fail("-json needs -yes or -plan, because it cannot ask for confirmation")
			}
			s.in, s.term = in, in.Env.Terminal()
			// The client must outlive an interrupt, because the command then tells the cluster to stop; see stopAtCurrentStep.
			s.c = in.ConnectAPI(context.WithoutCancel(in.Ctx))
			return s.run(in.Ctx)
		}
	},
}

var secureTargets = []string{wire.SecurePlain.String(), wire.SecureReady.String(), wire.SecureSending.String(), wire.SecureStrict.String()}

// secureRun is one run of the command secure.
type secureRun struct {
	targetName      string
	target          wire.SecureStep
	plan, yes, json bool
	allowLower      bool // the operator allows a lower step, with -allow-lower-security or by confirming it
	config          bool // -config: only print the settings that the cluster has overruled
	except          cli.ListFlag
	api             apiMode
	wait            time.Duration

	in   *cli.Invocation
	c    *cli.HTTPClient
	term cli.Terminal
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
	apiMode(wire.APIAsConfigured.String()): "Each agent serves the API according to its own configuration again.",
}

// secureResult is the output of -json.
type secureResult struct {
	Target      string
	Reached     bool
	Problems    []encryption.Obstacle // what was in the way before the first change
	Forecast    *encryption.Forecast  // the expected result of the final test; nil unless the target is strict
	Away        []wire.AwayAgent      // failed agents and lost servers, at the end or, with -plan, now
	Datacenters []wire.SecureSummary  // nil with -plan
	Proof       []*proof.Report       // the result of the final test in each datacenter; nil unless the target is strict
}

// run examines the cluster and prints the plan. Unless there is nothing to do or -plan is given, it then asks the operator,
// starts the change and follows it to its end. It returns the exit status.
func (s *secureRun) run(ctx context.Context) int {
	if s.config {
		return s.printOutdated()
	}
	cluster, err := s.examine(ctx)
	if err != nil {
		return s.in.Fail("Error listing the cluster's agents: %s", err)
	}
	result := &secureResult{Target: s.targetName, Problems: cluster.Obstacles, Forecast: cluster.forecast, Away: cluster.away}
	for _, name := range cluster.unknownNames(s.except) {
		s.say("-except=%s: no agent or datacenter has this name.", name)
	}
	s.say("%s", strings.TrimSuffix(cluster.text(s.target), "\n"))
	if s.api != "" {
		s.say("\n%s", apiTexts[s.api])
	}
	s.sayAway(cluster, cluster.away)
	switch {
	case cluster.nothingToDo:
		result.Reached = true
		if unconfirmed := cluster.NotKnownAt(s.target); unconfirmed != "" {
			s.say("\nThere is no step to take, but not every agent has confirmed step %q: %s.", s.targetName, unconfirmed)
		} else {
			s.say("\nEvery agent is already at step %q.", s.targetName)
		}
		return s.finish(ctx, result, cluster.datacenters())
	case s.plan && s.json:
		return s.in.PrintJSON(result, 2)
	case s.plan && cluster.refusal != "":
		s.say("Nothing was changed.")
		return 0
	case s.plan:
		s.say("Nothing was changed. To begin, run the same command without -plan.")
		return 0
	case cluster.refusal != "":
		return s.in.Fail("Error changing the cluster's encryption: %s", cluster.refusal)
	case cluster.lowers(s.target) && cluster.talksToClient(s.c):
		return s.in.Fail("Only a server can lower the cluster's encryption. Run the same command on a server.")
	case !s.yes && !s.confirm(ctx, cluster):
		s.say("Nothing was changed.")
		return 1
	}
	return s.apply(ctx, cluster, result)
}

// apply starts the change, follows it to its end, and completes result. It returns the exit status.
func (s *secureRun) apply(ctx context.Context, cluster *clusterState, result *secureResult) int {
	err := s.begin()
	if err != nil {
		return s.in.Fail("Error changing the cluster's encryption: %s", s.in.Reason(err))
	}
	if result.Datacenters, err = s.follow(ctx, cluster.startStep(s.target)); err != nil {
		if errors.Is(err, context.Canceled) {
			return s.stopAtCurrentStep()
		}
		if s.json {
			s.in.PrintJSON(result, 2)
			return 2
		}
		s.in.Fail("%s", err)
		return 2
	}
	result.Reached, result.Away = true, cluster.awayIn(result.Datacenters)
	s.sayAway(cluster, result.Away)
	return s.finish(ctx, result, cluster.datacenters())
}

// sayAway names the agents that cannot take part in the change because they have failed or are lost, if there are any.
func (s *secureRun) sayAway(cluster *clusterState, away []wire.AwayAgent) {
	advice := missesSteps
	if cluster.lowers(s.target) {
		advice = missesLowering
	}
	if len(away) > 0 {
		s.say("\n%s", advice.text(s.term, away))
	}
}

// printOutdated prints the settings of agents that the cluster has overruled.
func (s *secureRun) printOutdated() int {
	status, err := s.status()
	if err != nil {
		return s.in.Fail("Error getting the agents' configuration: %s", s.in.Reason(err))
	}
	list := []wire.SecureOutdated{}
	for _, dc := range status.Datacenters {
		list = append(list, dc.Outdated...)
	}
	if s.json {
		return s.in.PrintJSON(list, 2)
	}
	if len(list) == 0 {
		s.say("No files need to change: agents store the cluster's settings in their data_dir.")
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
func (s *secureRun) say(format string, args ...any) {
	if !s.json {
		s.in.UI.Output(cli.EscapeText(fmt.Sprintf(format, args...)))
	}
}

// confirm asks the operator for confirmation. To lower the encryption, the operator must type the name of the target step,
// which also sets s.allowLower.
func (s *secureRun) confirm(ctx context.Context, cluster *clusterState) bool {
	question, want := "Encrypt the cluster now? [y/N] ", []string{"y", "yes"}
	switch {
	case cluster.reached(s.target) && cluster.unfinished: // the servers have not completed an earlier change to this target
		question = "Finish the change now? [y/N] "
	case cluster.reached(s.target) && s.api == "": // the only change is that -except names a datacenter
		question = fmt.Sprintf("Leave out %s from now on? The cluster will no longer wait for it, or trust its CA if it is down. [y/N] ",
			strings.Join(cluster.nonAgentNames(s.except), ", "))
	case cluster.reached(s.target):
		question = "Change the API settings on all agents now? [y/N] "
	case cluster.lowers(s.target):
		question = fmt.Sprintf("This lowers the cluster's encryption. To continue, type %q: ", s.targetName)
		want = []string{s.targetName}
	}
	answer := make(chan string, 1)
	go func() { answer <- s.in.Ask("\n" + question) }()
	select {
	case <-ctx.Done():
		s.say("")
		return false
	case given := <-answer:
		yes := slices.Contains(want, given)
		if yes && cluster.lowers(s.target) {
			s.allowLower = true
		}
		return yes
	}
}

// mayLower reports whether the flags allow a change that reduces protection. -api=own does, because it can open plain HTTP again.
func (s *secureRun) mayLower() bool {
	return s.allowLower || s.api == apiMode(wire.APIAsConfigured.String())
}

// begin gives the cluster its target. A change that may reduce protection goes to a separate route, which needs more rights.
func (s *secureRun) begin() error {
	path := cli.SecurePath
	if s.mayLower() {
		path += "/lower"
	}
	var reply struct{ Unreachable []wire.SecureWaiting }
	if _, err := s.c.Raw().Write(path, map[string]any{"Target": s.targetName, "Except": s.except, "API": string(s.api)}, &reply, nil); err != nil {
		return err
	}
	for _, w := range reply.Unreachable {
		s.say("datacenter %s: %s", w.Datacenter, w.Why)
	}
	return nil
}

// stopAtCurrentStep tells the cluster to stay at its current step, after the operator has interrupted the command. It returns the exit status.
func (s *secureRun) stopAtCurrentStep() int {
	if _, err := s.c.Raw().Write(cli.SecurePath, map[string]any{"Hold": true}, nil, nil); err != nil {
		return s.in.Fail("\nInterrupted. The cluster could not be told to stop, "+
			"and will continue to %q on its own: %s", s.targetName, s.in.Reason(err))
	}
	s.in.UI.Error("\nInterrupted. The cluster stays at its current step, where all agents can communicate. To continue, run " +
		"the same command again.")
	return 1
}

// status asks how far the cluster is.
func (s *secureRun) status() (*trust.SecureStatus, error) {
	var status trust.SecureStatus
	_, err := s.c.Raw().Query(cli.SecurePath, &status, nil)
	return &status, err
}

// finish tests the ports of all agents in dcs if the target is strict, and prints the result. It returns the exit status.
func (s *secureRun) finish(ctx context.Context, result *secureResult, dcs []string) int {
	code := 0
	if s.target == wire.SecureStrict {
		s.say("")
		for _, dc := range dcs {
			// Naming the datacenter makes one of its servers run the test. Unlike a client agent, a server also tests the
			// gossip between datacenters.
			var report proof.Report
			_, err := s.c.Raw().Write("/v1/operator/encryption/verify", nil, &report, (&api.WriteOptions{Datacenter: dc}).WithContext(ctx))
			if ctx.Err() != nil {
				return s.in.Fail("\nInterrupted. The cluster has reached step %q. Only the port test remains: %s encryption verify",
					s.targetName, cli.Program)
			}
			if err != nil {
				return s.in.Fail("The cluster has reached step %q, but testing it in datacenter %s failed: %s",
					s.targetName, dc, s.in.Reason(err))
			}
			result.Proof = append(result.Proof, &report)
			if !report.Strict {
				code = 2
			}
			s.say("%s: %s", report.Datacenter, proofSummary(&report))
		}
	}
	if s.json {
		return max(code, s.in.PrintJSON(result, 2))
	}
	if code == 0 && s.target != wire.SecurePlain && !s.plan && s.usesOwnCA(ctx) {
		s.in.UI.Warn(nextAfterNewCA(s.in, firstCA))
		if len(dcs) > 1 {
			s.in.UI.Warn("Each datacenter has its own CA and its own snapshots: save both in the other datacenters too.")
		}
	}
	return code
}

// usesOwnCA reports whether an agent is known to have a certificate from the cluster's CA.
func (s *secureRun) usesOwnCA(ctx context.Context) bool {
	var status trust.AuthorityStatus
	_, err := s.c.Raw().Query("/v1/authority", &status, new(api.QueryOptions).WithContext(ctx))
	return err == nil && slices.ContainsFunc(status.Agents, func(a trust.AuthorityAgent) bool { return a.Certificate == trust.CertificateIssued })
}

// proofSummary returns the verdict of a port test, with the failures. If there are no failures, it omits the sentences
// about agents that are tested from other datacenters.
func proofSummary(r *proof.Report) string {
	if r.Strict && len(r.Verdict) > 0 {
		return strings.Join(append([]string{r.Verdict[0]}, r.Limits()...), "\n")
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

package security

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/command/cli"
	"lictor/rpc/wire"
)

// This file makes the plan that "lictor secure" prints before it changes anything: how the agents encrypt now, which steps
// lead to the target, and what is in the way.

// clusterState is what the command secure has found before the first change.
type clusterState struct {
	// Readiness has the reports of the agents. Its fields Lowest and Highest are the lowest and the highest step of any agent.
	*encryption.Readiness
	refusal     string               // why the servers would refuse to begin; "" if they would not
	nothingToDo bool                 // the cluster is at the target, and the flags ask for no other change
	forecast    *encryption.Forecast // what the test at the end will find; nil unless the target is strict
	away        []wire.AwayAgent     // agents that belong to the cluster but cannot take part now, such as failed members
	unfinished  bool                 // a change to the target is under way; its last step may wait for an agent that is away

	unknownToLeader []wire.AwayAgent // the part of away that their leader does not list
}

// examine asks all agents how they encrypt now, and the servers whether they would begin the change. It collects the obstacles.
func (s *secureRun) examine(ctx context.Context) (*clusterState, error) {
	agents, err := s.c.Encryption(ctx, wire.EncryptionRequest{})
	if err != nil {
		return nil, err
	}
	servers, err := s.status()
	// If the leader still runs Consul, the request itself fails. Treat that as a refusal by the servers, so that the plan is
	// printed.
	if cli.IsKind(err, wire.ErrMayRollBack) {
		servers.Datacenters = []wire.SecureSummary{{Refused: string(wire.ErrMayRollBack)}}
	} else if err != nil {
		return nil, s.in.Reason(err)
	}
	cluster := &clusterState{Readiness: encryption.NewReadiness(agents.Rows, s.except, time.Now())}
	for _, dc := range servers.Datacenters {
		if leaderHasAnswered := dc.Datacenter != "" && dc.Error == ""; leaderHasAnswered {
			cluster.unknownToLeader = append(cluster.unknownToLeader, cluster.AddAway(dc.Datacenter, dc.Away, s.except, s.target)...)
		}
	}
	cluster.away = cluster.awayIn(servers.Datacenters)
	for i, dc := range servers.Datacenters {
		if dc.Refused != "" {
			cluster.Obstacles = append(cluster.Obstacles, encryption.Obstacle{Datacenter: dc.Datacenter, Why: dc.Refused})
		}
		// Only the first datacenter decides whether the change can begin. The others get the target later.
		if i == 0 {
			cluster.refusal = dc.Refused
			cluster.unfinished = dc.Target == s.targetName && !dc.Done
		}
	}
	cluster.nothingToDo = cluster.reached(s.target) && !cluster.unfinished && s.api == "" && len(cluster.nonAgentNames(s.except)) == 0
	if mayLower := s.mayLower() || cluster.lowers(s.target); !cluster.nothingToDo && !mayLower {
		cluster.RequireClusterCA()
	}
	for i := range cluster.Obstacles {
		cluster.Obstacles[i].Fix = strings.ReplaceAll(cluster.Obstacles[i].Fix, "lictor ", cli.Program+" ")
	}
	if s.target == wire.SecureStrict {
		cluster.forecast = cluster.Forecast(s.change(cluster, servers.Datacenters))
	}
	return cluster, nil
}

// awayIn returns the agents of all datacenters that are away.
func (cluster *clusterState) awayIn(dcs []wire.SecureSummary) []wire.AwayAgent {
	away := []wire.AwayAgent{}
	for _, dc := range dcs {
		away = append(away, dc.Away...)
	}
	for _, other := range cluster.unknownToLeader {
		leaderListsItNow := slices.ContainsFunc(away, func(a wire.AwayAgent) bool { return a.Node == other.Node && a.Datacenter == other.Datacenter })
		if !leaderListsItNow {
			away = append(away, other)
		}
	}
	return away
}

// change returns what this run does to the cluster, for the forecast of the final test. dcs has the settings that the
// datacenters have from earlier runs.
func (s *secureRun) change(cluster *clusterState, dcs []wire.SecureSummary) encryption.Change {
	onlyHTTPS := wire.APIOnlyHTTPS.String()
	closesHTTP := func(dc wire.SecureSummary) bool { return dc.API == onlyHTTPS }
	leavesHTTPOpen := func(dc wire.SecureSummary) bool { return !closesHTTP(dc) }
	c := encryption.Change{Steps: !cluster.nothingToDo}
	switch string(s.api) {
	case onlyHTTPS:
		c.ClosesHTTP = true
	case wire.APIAsConfigured.String():
		c.OpensHTTP = slices.ContainsFunc(dcs, closesHTTP)
	case "": // without -api, the steps apply the setting of an earlier run
		c.ClosesHTTP = c.Steps && len(dcs) > 0 && !slices.ContainsFunc(dcs, leavesHTTPOpen)
	}
	return c
}

// reached reports whether all agents are at the target. The change may be unfinished all the same, if the servers
// wait for an agent that is away.
func (cluster *clusterState) reached(target wire.SecureStep) bool {
	return len(cluster.Agents) > 0 && cluster.Lowest == target && cluster.Highest == target
}

// lowers reports whether an agent is at a higher step than the target, so that the change lowers the encryption.
func (cluster *clusterState) lowers(target wire.SecureStep) bool { return cluster.Highest > target }

// unknownNames returns the names that match neither an agent nor a datacenter.
func (cluster *clusterState) unknownNames(names []string) []string {
	return slices.DeleteFunc(cluster.nonAgentNames(names), func(name string) bool {
		return slices.ContainsFunc(cluster.All, func(r wire.EncryptionRow) bool { return r.Datacenter == name })
	})
}

// nonAgentNames returns the names that match no agent, and so should be datacenters. The servers must be told if -except names a
// datacenter, because they otherwise wait for that datacenter, and trust its CA.
func (cluster *clusterState) nonAgentNames(names []string) (list []string) {
	for _, name := range names {
		isAway := slices.ContainsFunc(cluster.away, func(a wire.AwayAgent) bool { return a.Node == name })
		if !isAway && !slices.ContainsFunc(cluster.All, func(r wire.EncryptionRow) bool { return r.Node == name }) {
			list = append(list, name)
		}
	}
	return list
}

// talksToClient asks the agent at c for its name, and reports whether that agent is known as a client.
func (cluster *clusterState) talksToClient(c *cli.HTTPClient) bool {
	name, _ := c.Identity()
	return slices.ContainsFunc(cluster.All, func(r wire.EncryptionRow) bool { return r.Node == name && !r.Server })
}

// datacenters returns the names of the datacenters, sorted.
func (cluster *clusterState) datacenters() []string {
	var list []string
	for _, r := range cluster.Agents {
		list = append(list, r.Datacenter)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// startStep returns the step from which the cluster goes to the target.
func (cluster *clusterState) startStep(target wire.SecureStep) wire.SecureStep {
	if cluster.lowers(target) {
		return cluster.Highest
	}
	return cluster.Lowest
}

// text describes the cluster, what is going to happen and what is in the way.
func (cluster *clusterState) text(target wire.SecureStep) string {
	var b strings.Builder
	rows := [][]string{{"Datacenter", "Servers", "Clients", "Gossip", "RPC"}}
	var servers []string
	for _, dc := range cluster.datacenters() {
		var serverCount, clientCount int
		var gossip, rpc []string
		for _, r := range cluster.Agents {
			if r.Datacenter != dc {
				continue
			}
			if r.Server {
				host, _, _ := net.SplitHostPort(r.Address)
				serverCount++
				servers = append(servers, fmt.Sprintf("%s (%s)", r.Node, host))
			} else {
				clientCount++
			}
			gossip, rpc = append(gossip, cmp.Or(r.Gossip, "unknown")), append(rpc, cmp.Or(r.RPC, "unknown"))
		}
		rows = append(rows, []string{dc, fmt.Sprint(serverCount), fmt.Sprint(clientCount), distinct(gossip), distinct(rpc)})
	}
	b.WriteString(cli.Table(rows) + "\n")
	switch {
	case cluster.nothingToDo:
		return b.String() + cluster.forecastText()
	case cluster.reached(target):
		return b.String() + obstaclesText("In the way:", cluster.Obstacles) + cluster.forecastText()
	}
	issuesCertificates := cluster.Lowest < wire.SecureReady && target > wire.SecurePlain
	if issuesCertificates {
		fmt.Fprintf(&b, "\nServers: %s.\n"+
			"Each of them gets the new CA's key, and each client gets a certificate.\n"+
			"Make sure that you recognize them all: anyone who is in the cluster now stays in it.\n", strings.Join(servers, ", "))
	}
	b.WriteString("\nSteps to reach " + target.String() + ":\n")
	for step := cluster.startStep(target); step != target; {
		step = step.Towards(target)
		goesDown := step < cluster.Highest && cluster.lowers(target)
		b.WriteString("  " + stepText(step, goesDown) + "\n")
	}
	if len(cluster.Obstacles) == 0 && !cluster.testMayFail() {
		b.WriteString("\nNothing is in the way.\n")
	}
	return b.String() + obstaclesText("In the way:", cluster.Obstacles) + cluster.forecastText()
}

// testMayFail reports whether there is a reason why the test at the end could fail.
func (cluster *clusterState) testMayFail() bool {
	return cluster.forecast != nil && len(cluster.forecast.WillFail)+len(cluster.forecast.MayFail) > 0
}

// forecastText says what will still be unprotected when the cluster has reached the target.
func (cluster *clusterState) forecastText() string {
	if cluster.forecast == nil {
		return ""
	}
	text := obstaclesText(`The final test will say "Not strict":`, cluster.forecast.WillFail) +
		obstaclesText("The final test may fail:", cluster.forecast.MayFail)
	if len(cluster.forecast.Limits) > 0 {
		text += "\nThe steps cover the traffic between agents. " + strings.Join(cluster.forecast.Limits, " ") + "\n"
	}
	return text
}

// obstaclesText returns a paragraph with a title and a list, or "" if the list is empty.
func obstaclesText(title string, list []encryption.Obstacle) string {
	if len(list) == 0 {
		return ""
	}
	text := "\n" + title + "\n"
	var lines []string
	for _, o := range list {
		lines = append(lines, o.String())
	}
	return text + agentLines(lines) + "\n"
}

// distinct returns the different values of a list, sorted.
func distinct(list []string) string {
	slices.Sort(list)
	return strings.Join(slices.Compact(list), ", ")
}

// stepText says what agents do at a step. lowering means that the cluster is on its way to a lower step.
func stepText(step wire.SecureStep, lowering bool) string {
	switch {
	case step == wire.SecurePlain:
		return "All agents forget the key and certificates, and use plaintext"
	case step == wire.SecureServers:
		return "The servers have a CA, certificates and a gossip key"
	case step == wire.SecureReady && lowering:
		return "All agents send plaintext, and accept both"
	case step == wire.SecureReady:
		return "All agents have certificates and the key, and accept both"
	case step == wire.SecureSending && lowering:
		return "All agents accept plaintext again"
	case step == wire.SecureSending:
		return "All agents encrypt what they send, and verify the servers"
	}
	return "All agents refuse plaintext"
}

package takeover

import (
	"errors"
	"fmt"
	"slices"

	"lictor/agent/telemetry/health"
	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
)

// This file says whether a server can stop without an outage, and what the operator can do if it cannot.

// minServers is the size of the smallest cluster that can do without one of its servers.
const minServers = 3

// errAwaitsVote marks an obstacle that Autopilot removes by itself, however long that takes.
var errAwaitsVote = errors.New("autopilot makes a server a voter once it has been healthy for server_stabilization_time")

// checkQuorum checks whether the other servers keep their quorum while s is stopped. It counts s as a voter.
func checkQuorum(s takeoverServer, servers []takeoverServer) health.QuorumCheck {
	check := health.QuorumCheck{Server: s.Name, KeepsVote: true}
	for _, other := range servers {
		if other.id == s.id || !other.Voter {
			continue
		}
		check.Others++
		if other.Healthy {
			check.Able++
		} else {
			check.Unable = append(check.Unable, other.Name+" is "+other.ailment())
		}
	}
	return check
}

// causesOutage reports whether the cluster has no leader while s is stopped.
func causesOutage(s takeoverServer, servers []takeoverServer) bool {
	return s.Voter && !checkQuorum(s, servers).Holds()
}

// quorumObstacle returns an error if stopping s causes an outage that the operator can avoid. A cluster with fewer than minServers cannot
// avoid it: see outageWarning.
func quorumObstacle(s takeoverServer, servers []takeoverServer) error {
	check := checkQuorum(s, servers)
	isUnavoidable := len(servers) < minServers && len(check.Unable) == 0
	if !causesOutage(s, servers) || isUnavoidable {
		return nil
	}
	promoted := slices.Clone(servers)
	var candidates []string
	for i, other := range servers {
		if !other.Voter && other.up {
			promoted[i].Voter, promoted[i].Healthy = true, true
			candidates = append(candidates, other.Name)
		}
	}
	if !causesOutage(s, promoted) {
		return fmt.Errorf("%s. Wait until %s can vote: %w", check.Reason(), plural.List(candidates), errAwaitsVote)
	}
	text := check.Reason()
	for _, other := range servers {
		if other.id != s.id && !other.Healthy {
			text += ". " + repairAdvice(other)
		}
	}
	return errors.New(text)
}

// repairAdvice says what to do about a server that is not healthy. It never advises removing a server that runs: Autopilot's verdict may
// be a passing one, and Consul removes a voter even if the quorum needs it.
func repairAdvice(s takeoverServer) string {
	if s.up {
		return fmt.Sprintf("Leave %s (%s) running, and check its log and the leader's log to see why it is not healthy", s.Name, s.Address)
	}
	return fmt.Sprintf("Start %s (%s). %s", s.Name, s.Address, removalAdvice(s))
}

// removalAdvice is for a server that is down.
func removalAdvice(s takeoverServer) string {
	return fmt.Sprintf("Remove it only if that machine will not come back (%s operator raft remove-peer -id=%s)", cli.Program, shell.Word(s.id))
}

// outageWarning is for a server that causes an outage although it has no quorumObstacle.
func outageWarning(s takeoverServer, servers []takeoverServer) string {
	return fmt.Sprintf("The cluster will be down until that server is back: %s. To avoid that, first add servers until there are %d",
		checkQuorum(s, servers).Reason(), minServers)
}

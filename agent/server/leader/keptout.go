package leader

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"lictor/rpc/wire"
)

// This file reports the servers that are alive in gossip, and that the leader does not add to the cluster. Writes through such a
// server fail, and the cluster has one server less than its operator believes.

// maxKeptOut limits the servers that are reported, because anybody with the gossip key can announce any number of servers.
const maxKeptOut = 10

// recordAddResult records the result of addServer. A nil error deletes the record.
func (l *Leader) recordAddResult(name string, err error) {
	if err == nil {
		l.addErrors.Delete(name)
		return
	}
	l.addErrors.Store(name, err)
}

// keptOut returns, by name, why live servers are not in the cluster. The result is empty unless this server leads.
func (l *Leader) keptOut() map[string]error {
	reasons := map[string]error{}
	for _, s := range l.gossipServers() {
		err, failed := l.addErrors.Load(s.Name)
		if !failed || !s.Alive() || l.isForeign(s) {
			continue
		}
		if _, inRaftConfig := l.cfg.Raft.Server(s.ID); !inRaftConfig {
			reasons[s.Name] = err.(error)
		}
	}
	return reasons
}

// keptOutProblems returns a problem for each server that is kept out, except for the servers that otherClusterProblems reports.
func (l *Leader) keptOutProblems() (problems wire.Problems) {
	reasons, leader := l.keptOut(), l.cfg.Node
	for _, name := range slices.Sorted(maps.Keys(reasons)) {
		err := reasons[name]
		if errors.Is(err, errOtherCluster) || len(problems) == maxKeptOut {
			continue
		}
		advice := fmt.Sprintf("Check that %s can reach its RPC port (ports.server), and that the two accept each other's certificates.", leader)
		if isUnfitServer(err) {
			advice = fmt.Sprintf("Correct the configuration of %s, and restart it. The log of %s names the setting.", name, leader)
		}
		problems = append(problems, wire.Problem{
			Kind: wire.ProblemKeptOut, Node: name, Others: []string{leader}, Advice: advice, Detail: errorText(err),
			Text: fmt.Sprintf("The leader %s does not add %s to the cluster.", leader, name),
		})
	}
	return problems
}

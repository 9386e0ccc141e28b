package takeover

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/command/cli"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
	"lictor/version"
)

// takeoverServer is a server as the command sees it.
type takeoverServer struct {
	Name, Address string
	Lictor        bool
	Leader, Voter bool
	Healthy       bool
	State         string // how the server's state compares with that of the other servers; "" for Consul's servers
	StartedEmpty  bool   // Lictor has created its log; see rollback.go
	id            string
	release       string // of Consul; "" for Lictor's servers
	raftProtocol  string // version of the Raft protocol
	up            bool   // gossip says that the server is alive
}

// serversOf asks an agent for the servers of its cluster. It combines three sources: the Raft configuration lists the servers,
// gossip says which program each one runs, and Autopilot says whether it is healthy.
func serversOf(c *cli.HTTPClient) ([]takeoverServer, error) {
	raft, err := c.Operator().RaftGetConfiguration(nil)
	if err != nil {
		return nil, err
	}
	list, err := c.Agent().Members(false) // the LAN pool
	if err != nil {
		return nil, err
	}
	health, err := c.Operator().AutopilotServerHealth(nil)
	if err != nil {
		health = &api.OperatorHealthReply{}
	}
	var out []takeoverServer
	for _, s := range append(raft.Servers, joiningServers(raft.Servers, list)...) {
		server := takeoverServer{Name: s.Node, Address: s.Address, Leader: s.Leader, Voter: s.Voter, id: s.ID, raftProtocol: s.ProtocolVersion}
		for _, m := range list {
			if m.Tags["id"] == s.ID {
				server.Name, server.Lictor = m.Name, version.OfMember(m.Tags["build"]) != ""
				tags := members.ParseTags(m.Tags)
				server.State, server.StartedEmpty = tags.Compared, tags.StartedEmpty
				if !server.Lictor {
					server.release = tags.Release()
				}
				server.up = serf.MemberStatus(m.Status) == serf.StatusAlive
			}
		}
		// Gossip alone is not enough: just after an election, it still has the failed leader as alive, and Autopilot has no verdict yet.
		server.Healthy = server.up && slices.ContainsFunc(health.Servers, func(h api.ServerHealth) bool { return h.ID == s.ID && h.Healthy })
		out = append(out, server)
	}
	return out, nil
}

// joiningServers returns the servers that are alive, and that the leader has yet to add to Raft, for example after a removal.
func joiningServers(inRaft []*api.RaftServer, list []*api.AgentMember) (joining []*api.RaftServer) {
	for _, m := range list {
		address := net.JoinHostPort(m.Addr, m.Tags["port"])
		isInRaft := slices.ContainsFunc(inRaft, func(s *api.RaftServer) bool { return s.ID == m.Tags["id"] || s.Address == address })
		if !isInRaft && m.Tags["role"] == members.RoleServer && serf.MemberStatus(m.Status) == serf.StatusAlive {
			joining = append(joining, &api.RaftServer{ID: m.Tags["id"], Node: m.Name, Address: address})
		}
	}
	return joining
}

// ailment describes a server that is not healthy.
func (s takeoverServer) ailment() string {
	if s.up {
		return "not healthy"
	}
	return "down"
}

func (s takeoverServer) differs() bool { return strings.HasPrefix(s.State, wire.StateDiffers) }

// stateMismatch returns the error for s, which has another state than some of the servers. A comparison does not show which side is
// right. So the error advises deleting the data of s only if no other server differs, and the others keep their quorum without s.
func stateMismatch(s takeoverServer, servers []takeoverServer) error {
	mismatch := fmt.Sprintf("%s has a different state from the other servers: %s objects differ, and its log lists some of them",
		s.Name, strings.TrimPrefix(s.State, wire.StateDiffers))
	if err := quorumObstacle(s, servers); err != nil {
		return fmt.Errorf("%s. Do not stop it yet: %s", mismatch, err)
	}
	othersDiffer := slices.ContainsFunc(servers, func(other takeoverServer) bool { return other.differs() && other.id != s.id })
	advice := fmt.Sprintf("do not reuse this server's data, not even with Consul: stop it, remove it (consul operator raft "+
		"remove-peer -id=%s), delete the raft folder in its data_dir, "+
		"and start Consul there without bootstrap and bootstrap_expect", shell.Word(s.id))
	if othersDiffer || len(servers) < minServers {
		advice = fmt.Sprintf("do not delete any data, because it is not known which servers are right. Save a snapshot (%s "+
			"snapshot save), write or delete the objects that differ, and restart Lictor again", cli.Program)
	}
	if causesOutage(s, servers) {
		advice += ". " + outageWarning(s, servers)
	}
	return fmt.Errorf("%s. To compare again, restart it with the latest release of Lictor. If the difference remains, %s", mismatch, advice)
}

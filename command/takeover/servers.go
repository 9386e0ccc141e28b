package takeover

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/command/cli"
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
	const wan = false
	list, err := c.Agent().Members(wan)
	if err != nil {
		return nil, err
	}
	health, err := c.Operator().AutopilotServerHealth(nil)
	if err != nil { // without autopilot's view, gossip alone decides which servers are healthy
		health = &api.OperatorHealthReply{}
	}
	var out []takeoverServer
	for _, s := range raft.Servers {
		server := takeoverServer{Name: s.Node, Address: s.Address, Leader: s.Leader, Voter: s.Voter, id: s.ID, raftProtocol: s.ProtocolVersion}
		for _, m := range list {
			if m.Tags["id"] == s.ID {
				server.Name, server.Lictor = m.Name, version.OfMember(m.Tags["build"]) != ""
				tags := members.ParseTags(m.Tags)
				server.State = tags.Compared
				if !server.Lictor {
					server.release = tags.Release()
				}
				server.up = serf.MemberStatus(m.Status) == serf.StatusAlive
				server.Healthy = server.up
			}
		}
		if i := slices.IndexFunc(health.Servers, func(h api.ServerHealth) bool { return h.ID == s.ID }); i >= 0 {
			server.Healthy = server.Healthy && health.Servers[i].Healthy
		}
		out = append(out, server)
	}
	return out, nil
}

func (s takeoverServer) differs() bool { return strings.HasPrefix(s.State, wire.StateDiffers) }

// stateMismatch returns the error for s, which has another state than some of the servers. A comparison does not show which side is
// right. So the error advises deleting the data of s only if no other server differs, and the others keep their quorum without s.
func stateMismatch(s takeoverServer, servers []takeoverServer) error {
	voters, soundVoters, othersDiffer := 0, 0, false
	for _, other := range servers {
		othersDiffer = othersDiffer || other.differs() && other.id != s.id
		if other.Voter {
			voters++
		}
		if other.Voter && other.Healthy && !other.differs() {
			soundVoters++
		}
	}
	advice := fmt.Sprintf("delete no data, because it is not known which servers are right. Save a snapshot (%s snapshot save), "+
		"write or delete the objects that differ, and restart Lictor once more", cli.Program)
	if !othersDiffer && soundVoters > voters/2 {
		advice = fmt.Sprintf("do not use the data of this one server again, also not with Consul: stop it, remove it "+
			"(consul operator raft remove-peer -id=%s), delete the folder raft in its data_dir, and start Consul there", wire.ShellWord(s.id))
	}
	return fmt.Errorf("%s has another state than the other servers: %s objects differ, and its log names some. "+
		"To compare again, restart it with the latest release of Lictor. If the difference stays, %s",
		s.Name, strings.TrimPrefix(s.State, wire.StateDiffers), advice)
}

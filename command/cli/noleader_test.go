package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"
)

func TestQuorum(t *testing.T) {
	client := &api.AgentMember{Name: "c", Status: int(serf.StatusAlive), Tags: map[string]string{"role": "node", "id": "id-c"}}
	unknown := func(addr string) *api.RaftServer {
		return &api.RaftServer{ID: addr, Node: "(unknown)", Address: addr, Voter: true}
	}
	replica := &api.RaftServer{ID: "id-r", Node: "r"}
	for name, c := range map[string]struct {
		members []*api.AgentMember
		voters  []*api.RaftServer
		want    string
	}{
		"too few":                    {append(serverMembers(1, 3, "3"), client), voters(3), "1 of 3 servers is up, 2 are needed. Start s2 and s3."},
		"too few of five":            {serverMembers(2, 5, ""), append(voters(5), replica), "2 of 5 servers are up, 3 are needed. Start s3, s4 and s5."},
		"never seen since a start":   {serverMembers(1, 1, ""), voters(3), "1 of 3 servers is up, 2 are needed. Start s2 and s3."},
		"not in gossip":              {serverMembers(1, 1, ""), append(voters(1), unknown("192.0.2.2:8300"), unknown("192.0.2.3:8300")), "Start 192.0.2.2:8300 and 192.0.2.3:8300."},
		"an election":                {serverMembers(2, 3, ""), voters(3), "2 of 3 servers are up, which is enough to elect a leader. Try again in a few seconds."},
		"not founded":                {serverMembers(2, 2, "3"), nil, "2 of 3 servers are up, and bootstrap_expect waits for all of them."},
		"nobody founds":              {serverMembers(2, 2, ""), nil, "Set bootstrap_expect on every server"},
		"all down":                   {append(serverMembers(0, 2, ""), client), voters(2), "no server is up. Start s1 and s2."},
		"a token without node:read":  {nil, nil, "this token may not see which servers are up"},
		"a client that never joined": {[]*api.AgentMember{client}, nil, "this agent does not know any servers. Join a cluster with lictor join"},
	} {
		if got := quorumAdvice(c.members, c.voters); !strings.Contains(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// serverMembers returns the members of a cluster with total servers. The first up of them
// are alive.
func serverMembers(up, total int, expect string) []*api.AgentMember {
	var out []*api.AgentMember
	for i := range total {
		status := serf.StatusAlive
		if i >= up {
			status = serf.StatusFailed
		}
		name := fmt.Sprintf("s%d", i+1)
		out = append(out, &api.AgentMember{Name: name, Status: int(status), Tags: map[string]string{"role": "consul", "id": "id-" + name, "dc": "dc1", "expect": expect}})
	}
	return out
}

func voters(n int) []*api.RaftServer {
	var out []*api.RaftServer
	for i := range n {
		name := fmt.Sprintf("s%d", i+1)
		out = append(out, &api.RaftServer{ID: "id-" + name, Node: name, Voter: true})
	}
	return out
}

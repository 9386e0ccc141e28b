package members_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/tlsutil"
)

// Gossip can mark a running agent as failed, for example if the agent gets no processor time. A client then keeps its role. A server does
// not: its role needs no ACL token, so it must not pass to the next owner of a dead server's address.
//
// Calls without a role wait for gossip: see TestACallWaitsUntilGossipKnowsTheCaller in package rpc/client.
func TestRolesInEachStateOfGossip(t *testing.T) {
	const advertised, behindNAT = "10.0.0.2", "10.1.0.2"
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer conns.Close()
	for _, state := range []struct {
		name                   string
		status                 serf.MemberStatus
		leftAt                 time.Time
		client, server, remote tlsutil.Roles
	}{
		{name: "is alive or suspected", status: serf.StatusAlive, client: asClient, server: asServer, remote: asRemote},
		{name: "is leaving", status: serf.StatusLeaving, client: asClient, server: asServer, remote: asRemote},
		{name: "has failed", status: serf.StatusFailed, client: asClient},
		{name: "has just left", status: serf.StatusLeft, leftAt: time.Now().Add(time.Hour), client: asClient},
		{name: "has left long ago", status: serf.StatusLeft, leftAt: time.Now().Add(-time.Hour)},
		{name: "is unknown", status: serf.StatusNone},
	} {
		for _, agent := range []struct {
			role, dc string
			want     tlsutil.Roles
		}{{members.RoleClient, "dc1", state.client}, {members.RoleServer, "dc1", state.server}, {members.RoleServer, "dc2", state.remote}} {
			tags := members.Tags{Role: agent.role, Datacenter: agent.dc, RPCPort: 8300, CallsFrom: netip.MustParseAddr(behindNAT)}
			var lan, wan pool
			switch m := member("a", advertised, state.status, tags); {
			case state.status == serf.StatusNone:
			case agent.dc == "dc1":
				lan = pool{m}
			default:
				wan = pool{m}
			}
			d := members.NewDirectory(members.DirectoryConfig{
				Datacenter: "dc1", LAN: lan.lookup(), Remote: wan.Members, LeftAt: func(string) time.Time { return state.leftAt },
				Router: rpcroute.New("dc1", conns, rpcroute.Options{}), Conns: conns,
			})
			d.Refresh()
			for _, ip := range []string{advertised, behindNAT} {
				if got := d.Roles(netip.MustParseAddr(ip)); got != agent.want {
					t.Errorf("a member with the tag role=%s in %s that %s has the roles %b at %s, want %b", agent.role, agent.dc, state.name, got, ip, agent.want)
				}
			}
		}
	}
}

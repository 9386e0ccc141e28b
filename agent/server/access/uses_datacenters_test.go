package access_test

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// useIn uses a token on a server, which may need a moment to get a copy.
func useIn(t *testing.T, e *server.Methods, secret string) {
	t.Helper()
	expect.Eventually(t, "the token works", func() bool { _, err := e.Access.Authorize(context.Background(), secret); return err == nil })
}

func recentlyUsed(t *testing.T, e *server.Methods, accessor string) bool {
	t.Helper()
	return time.Since(useOf(t, e, accessor).LastUsed) < time.Minute
}

// The primary datacenter learns that a global token is in use elsewhere. Only it says since when such a
// token is unused.
func TestUsesOfGlobalTokensReachThePrimary(t *testing.T) {
	t.Parallel()
	d := startDatacenters(t, nil)
	d.lead(d.west[0])
	east, west := d.east.Methods, d.west[1].Methods
	global := newToken(t, east, wire.ACLToken{})
	useIn(t, west, servertest.RootSecret)
	local := newToken(t, west, wire.ACLToken{Local: true})
	useIn(t, west, global.SecretID)
	useIn(t, west, local.SecretID)

	for _, n := range d.west {
		n.Router.SetServers("dc1", nil)
	}
	d.east.Listener.Cut()
	west.Access.FlushTokenUses(servertest.Context(t))
	if !recentlyUsed(t, west, local.AccessorID) {
		t.Error("without the primary datacenter, the use of a local token is not recorded")
	}
	if recentlyUsed(t, east, global.AccessorID) {
		t.Error("the primary datacenter knows of the use already, so this test shows nothing")
	}
	d.connect()
	expect.Eventually(t, "the primary datacenter knows of the use", func() bool {
		west.Access.FlushTokenUses(servertest.Context(t))
		return recentlyUsed(t, east, global.AccessorID)
	})
	if _, known := useOf(t, east, global.AccessorID).UnusedSince(); !known {
		t.Error("the primary datacenter does not know since when a global token is unused")
	}
	if since, known := useOf(t, west, global.AccessorID).UnusedSince(); known {
		t.Errorf("another datacenter says that a global token is unused since %v", since)
	}
	if _, known := useOf(t, west, local.AccessorID).UnusedSince(); !known {
		t.Error("a datacenter does not know since when its local token is unused")
	}
}

// Servers of other datacenters tell only of what they can have seen.
func TestRemoteServersTellOnlyOfGlobalTokens(t *testing.T) {
	t.Parallel()
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{ACL: access.Settings{Enabled: true}, AddrRole: func(netip.Addr) tlsutil.Role { return tlsutil.RoleRemoteServer }})
	c.Lead(n.Raft)
	applyTo(t, n.Raft, fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "global", SecretID: "g"}, {AccessorID: "local", SecretID: "l", Local: true}}})
	other := servertest.StartNode(t, &servertest.Cluster{}, "b", servertest.Options{Datacenter: "dc2"})
	other.Router.SetServers("dc1", []rpcclient.Target{n.Target})
	tell := func(ids ...string) error {
		req := &wire.ACLTokensUsedRequest{TokenIDs: ids, Datacenter: "dc1"}
		return other.Router.Call(servertest.Context(t), "ACL.TokensUsed", req, &wire.Empty{}, rpcroute.CallOptions{Datacenter: "dc1"})
	}
	if err := tell("local"); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("a local token: %v", err)
	}
	if err := tell(make([]string, 1025)...); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("too many tokens: %v", err)
	}
	if err := tell("global"); err != nil {
		t.Error(err)
	}
	s := n.Raft.FSM.State()
	if s.ACLTokenLastUse("global").IsZero() || !s.ACLTokenLastUse("local").IsZero() {
		t.Errorf("recorded uses: global %v, local %v", s.ACLTokenLastUse("global"), s.ACLTokenLastUse("local"))
	}
}

// Nobody is advised to delete a token that a datacenter of Consul may use.
func TestUsesInADatacenterOfConsulAreUnknown(t *testing.T) {
	t.Parallel()
	d := startDatacenters(t, nil)
	east := d.east.Methods
	token := newToken(t, east, wire.ACLToken{})
	east.Access.FlushTokenUses(servertest.Context(t))
	if _, known := useOf(t, east, token.AccessorID).UnusedSince(); !known {
		t.Fatal("uses are unknown without Consul, too")
	}
	other := servertest.Consul(d.west[0])
	other.Tags["dc"] = "dc2"
	d.east.Raft.See(other)
	east.Access.FlushTokenUses(servertest.Context(t))
	if since, known := useOf(t, east, token.AccessorID).UnusedSince(); known {
		t.Errorf("the token counts as unused since %v", since)
	}
}

package trust_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// startDenying starts a cluster in which the anonymous token may do nothing with the catalog.
func startDenying(t *testing.T) *rosterCluster {
	t.Helper()
	c := startRoster(t, servertest.Options{ACL: access.Settings{Enabled: true}})
	c.addToken(wire.ACLAnonymousAccessor, `operator = "write" keyring = "write" acl = "write"`) // for join tokens and revocations
	return c
}

func (c *rosterCluster) apply(t fsm.MessageType, msg any) {
	c.t.Helper()
	_, err := c.leader.Raft.Apply(c.t.Context(), t, msg)
	must(c.t, err)
}

// fill registers a node with the service "web", a check of that service, and a check of its own.
func (c *rosterCluster) fill(node string) {
	c.t.Helper()
	c.apply(fsm.Register, &wire.RegisterRequest{
		Node: node, Address: "192.0.2.7", Service: &wire.NodeService{ID: "web", Service: "web"},
		Checks: []*wire.HealthCheck{{CheckID: "of-web", ServiceID: "web"}, {CheckID: "of-node"}},
	})
}

// nodeCalls has every call that an agent makes for its node. Each returns nil only if the call has had its whole effect.
var nodeCalls = []struct {
	name string
	call func(send sendFunc, node string, as wire.AsMember) error
}{
	{"write the node", func(send sendFunc, node string, as wire.AsMember) error {
		return send(wire.MethodCatalogRegister, &wire.RegisterRequest{Node: node, Address: "192.0.2.8", AsMember: as}, nil)
	}},
	{"write a check of the node", func(send sendFunc, node string, as wire.AsMember) error {
		req := &wire.RegisterRequest{Node: node, SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "of-node"}, AsMember: as}
		return send(wire.MethodCatalogRegister, req, nil)
	}},
	{"write the coordinate", func(send sendFunc, node string, as wire.AsMember) error {
		origin := coordinate.NewCoordinate(coordinate.DefaultConfig())
		return send(wire.MethodCoordinateUpdate, &wire.CoordinateUpdateRequest{Node: node, Coord: origin, AsMember: as}, nil)
	}},
	{"read the services", func(send sendFunc, node string, as wire.AsMember) error {
		var reply wire.IndexedNodeServiceList
		err := send(wire.MethodCatalogNodeServiceList, &wire.NodeSpecificRequest{Node: node, AsMember: as}, &reply)
		return deniedIf(len(reply.NodeServices.Services) == 0, err)
	}},
	{"read the checks", func(send sendFunc, node string, as wire.AsMember) error {
		var reply wire.IndexedHealthChecks
		err := send(wire.MethodHealthNodeChecks, &wire.NodeSpecificRequest{Node: node, AsMember: as}, &reply)
		return deniedIf(len(reply.HealthChecks) < 2, err)
	}},
	{"remove a check", func(send sendFunc, node string, as wire.AsMember) error {
		return send(wire.MethodCatalogDeregister, &wire.DeregisterRequest{Node: node, CheckID: "of-web", AsMember: as}, nil)
	}},
	{"remove a service", func(send sendFunc, node string, as wire.AsMember) error {
		return send(wire.MethodCatalogDeregister, &wire.DeregisterRequest{Node: node, ServiceID: "web", AsMember: as}, nil)
	}},
}

type sendFunc = func(method string, req, reply any) error

func deniedIf(isFiltered bool, err error) error {
	if err == nil && isFiltered {
		return wire.ErrPermissionDenied
	}
	return err
}

func (c *rosterCluster) sender(m machine, via *servertest.Node) sendFunc {
	pool := c.pool(m)
	return func(method string, req, reply any) error {
		return pool.Call(servertest.Context(c.t), via.Target, method, req, reply)
	}
}

// wantOwner makes all nodeCalls, at the leader and through a follower, with the certificate of m and the key of claimed.
func (c *rosterCluster) wantOwner(want bool, m, claimed machine, node string) {
	c.t.Helper()
	for _, via := range []*servertest.Node{c.leader, c.follower} {
		c.fill(node)
		send := c.sender(m, via)
		for _, row := range nodeCalls {
			err := row.call(send, node, wire.AsMember{MemberKey: c.keyID(claimed)})
			if want && err != nil || !want && !wire.RefusedByACLs(err) {
				c.t.Errorf("%s, at %s: got %v, want permitted = %v", row.name, via.Raft.ID, err, want)
			}
		}
	}
}

// Who owns the node "db" after each history?
func TestWhoOwnsANode(t *testing.T) {
	t.Parallel()
	renamed := func(c *rosterCluster, m machine, node string) machine {
		must(c.t, c.enlist(m, wire.EnlistRequest{Node: node}))
		return m
	}
	joinWith := func(c *rosterCluster, n newcomer, keepsKey bool) machine {
		m, err := c.join(n, c.follower, c.token(wire.CreateJoinTokenRequest{}), "db", func(r *wire.JoinRequest) { r.KeepsKey = keepsKey })
		must(c.t, err)
		return machine{n, m.Certificate}
	}
	for name, row := range map[string]struct {
		history func(c *rosterCluster) machine
		owns    bool
	}{
		"a join token":     {func(c *rosterCluster) machine { return c.admit("db") }, true},
		"another spelling": {func(c *rosterCluster) machine { return c.admit("DB") }, true},
		"a rename":         {func(c *rosterCluster) machine { return renamed(c, c.admit("web"), "db") }, true},
		"a row for an agent that had its node before": {func(c *rosterCluster) machine {
			c.fill("db")
			return renamed(c, c.forge("db", tlsutil.RoleClient), "db")
		}, true},
		"a later member with the same name": {func(c *rosterCluster) machine {
			first := c.admit("db")
			c.fill("db")
			c.admit("db")
			renamed(c, c.admit("web"), "db")
			return first
		}, true},
		"the node that it found was removed": {func(c *rosterCluster) machine {
			c.fill("db")
			m := c.admit("db")
			c.apply(fsm.Deregister, &wire.DeregisterRequest{Node: "db"})
			return m
		}, true},
		"a join token for the node of a member that is down": {func(c *rosterCluster) machine {
			c.admit("db")
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "db", Address: "192.0.2.7", Check: &wire.HealthCheck{CheckID: wire.SerfHealth}})
			return c.admit("db")
		}, true},
		"a server in place of another": {func(c *rosterCluster) machine {
			c.fill("db")
			n, token := newNewcomer(c.t), c.token(wire.CreateJoinTokenRequest{Server: true})
			m, err := c.join(n, c.leader, token, "db", func(r *wire.JoinRequest) { r.Server, r.KeepsKey = true, true })
			must(c.t, err)
			return machine{n, m.Certificate}
		}, true},

		"another member": {func(c *rosterCluster) machine { return c.admit("web") }, false},
		"no row":         {func(c *rosterCluster) machine { return c.forge("db", tlsutil.RoleClient) }, false},
		"its old name":   {func(c *rosterCluster) machine { return renamed(c, c.admit("db"), "web") }, false},
		"a join token for a node that exists": {func(c *rosterCluster) machine {
			c.fill("DB")
			return c.admit("db")
		}, false},
		"the same, with a row from the certificate": {func(c *rosterCluster) machine {
			c.fill("db")
			return renamed(c, joinWith(c, newNewcomer(c.t), false), "db")
		}, false},
		"the same, with an older key": {func(c *rosterCluster) machine {
			m := c.admit("web")
			c.fill("db")
			return joinWith(c, m.newcomer, true)
		}, false},
		"the same, after a newer node was renamed to it": {func(c *rosterCluster) machine {
			c.fill("db")
			m := c.admit("db")
			for _, node := range []string{"web", "db"} {
				c.apply(fsm.Register, &wire.RegisterRequest{ID: servertest.RootSecret, Node: node, Address: "192.0.2.9"})
			}
			return m
		}, false},
		"a rename to a node that exists": {func(c *rosterCluster) machine {
			m := c.admit("web")
			c.fill("db")
			return renamed(c, m, "db")
		}, false},
		"a rename to a member without a node": {func(c *rosterCluster) machine {
			c.admit("db")
			return renamed(c, c.admit("web"), "db")
		}, false},
		"a rename back to a name that another member has taken": {func(c *rosterCluster) machine {
			m := renamed(c, c.admit("db"), "web")
			c.admit("db")
			c.fill("db")
			return renamed(c, m, "db")
		}, false},
		"an eviction": {func(c *rosterCluster) machine {
			m := c.admit("db")
			c.revoke("db")
			return m
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startDenying(t)
			m := row.history(c)
			c.wantOwner(row.owns, m, m, "db")
		})
	}
}

// A machine that joins with a token under the name of a member that is down does not inherit that member's services.
func TestJoinTokenUnderAnOldName(t *testing.T) {
	t.Parallel()
	for _, accessControl := range []bool{true, false} {
		c := startRoster(t, servertest.Options{ACL: access.Settings{Enabled: accessControl}})
		if accessControl {
			c.addToken(wire.ACLAnonymousAccessor, `operator = "write" keyring = "write" acl = "write"`)
		}
		for name, row := range map[string]struct {
			before func(node string) (joins newcomer) // runs before the node is registered
			token  wire.CreateJoinTokenRequest
			edit   func(*wire.JoinRequest)
			// The node before.
			isExternal, isServer bool

			isRefused, stays bool
		}{
			"after-a-member":     {before: func(node string) newcomer { c.admit(node); return newNewcomer(t) }},
			"after-a-revocation": {before: func(node string) newcomer { c.admit(node); c.revoke(node); return newNewcomer(t) }},
			"after-no-member":    {},
			"no-lasting-key":     {edit: func(r *wire.JoinRequest) { r.KeepsKey = false }},
			"as-a-server":        {token: wire.CreateJoinTokenRequest{Server: true}, edit: func(r *wire.JoinRequest) { r.Server = true }},

			"same-key": {before: func(node string) newcomer { return c.admit(node).newcomer }, stays: true},
			"revoked-key": {before: func(node string) newcomer {
				stolen := c.admit(node)
				c.revoke(node)
				c.admit(node)
				return stolen.newcomer
			}, isRefused: true, stays: true},
			"external-node":   {isExternal: true, stays: true},
			"node-of-servers": {isServer: true, stays: true}, // the leader needs its ID to remove that server from Raft
			"wrong-token":     {edit: func(r *wire.JoinRequest) { r.TokenID = "unknown" }, isRefused: true, stays: true},
		} {
			n := newNewcomer(t)
			if row.before != nil {
				n = row.before(name)
			}
			c.fill(name)
			req := &wire.RegisterRequest{Node: name, SkipNodeUpdate: true}
			if !row.isExternal {
				req.Check = &wire.HealthCheck{CheckID: wire.SerfHealth, Status: wire.HealthPassing}
			}
			if row.isServer {
				req.Service = &wire.NodeService{ID: wire.ConsulService, Service: wire.ConsulService}
			}
			c.apply(fsm.Register, req)
			_, err := c.join(n, c.follower, c.token(row.token), name, func(r *wire.JoinRequest) {
				if r.KeepsKey = true; row.edit != nil {
					row.edit(r)
				}
			})
			if stays := len(c.leader.State().ServicesWithID(name, "web")) > 0; stays != row.stays || (err != nil) != row.isRefused {
				t.Errorf("%s, access control %t: the service stays: %t, want %t; the error is %v", name, accessControl, stays, row.stays, err)
			}
		}
	}
}

func TestKeyOfAMemberMustBeProved(t *testing.T) {
	t.Parallel()
	c := startDenying(t)
	c.wantOwner(false, c.admit("web"), c.admit("db"), "db")
}

// A member gets nothing beyond nodeCalls, and nothing without naming its key. The requests of programs never name it.
func TestMemberGetsNothingMore(t *testing.T) {
	t.Parallel()
	const otherID = servertest.RootSecret
	c := startDenying(t)
	m := c.admit("db")
	c.fill("db")
	c.apply(fsm.Register, &wire.RegisterRequest{ID: otherID, Node: "other", Address: "192.0.2.9", Service: &wire.NodeService{Service: "secret"}})
	send, as := c.sender(m, c.follower), wire.AsMember{MemberKey: c.keyID(m)}
	for name, req := range map[string]wire.RegisterRequest{
		"a service":              {SkipNodeUpdate: true, Service: &wire.NodeService{Service: "api"}},
		"a check of a service":   {SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "new", ServiceID: "web"}},
		"in place of that check": {SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: "of-web"}},
		"the ID of another node": {ID: otherID, Address: "192.0.2.8"},
	} {
		req.Node, req.AsMember = "db", as
		if err := send(wire.MethodCatalogRegister, &req, nil); !wire.RefusedByACLs(err) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	for _, row := range nodeCalls {
		if err := row.call(send, "db", wire.AsMember{}); !wire.RefusedByACLs(err) {
			t.Errorf("%s, without the key: got %v", row.name, err)
		}
	}

	c.addToken(wire.ACLAnonymousAccessor, `operator = "write" keyring = "read" node_prefix "" { policy = "read" }`)
	m = c.admit(otherID)
	var reply wire.IndexedNodeServiceList
	req := &wire.NodeSpecificRequest{Node: otherID, AsMember: wire.AsMember{MemberKey: c.keyID(m)}}
	must(t, c.sender(m, c.leader)(wire.MethodCatalogNodeServiceList, req, &reply))
	if len(reply.NodeServices.Services) > 0 {
		t.Error("a member that is named after the ID of a node reads the services of that node")
	}
}

func TestDenialSaysThatTheNodeIsOlder(t *testing.T) {
	t.Parallel()
	c := startDenying(t)
	c.fill("db")
	m := c.admit("db")
	err := nodeCalls[0].call(c.sender(m, c.follower), "db", wire.AsMember{MemberKey: c.keyID(m)})
	if !errors.Is(err, wire.ErrPermissionDenied) || !errors.Is(err, wire.ErrOlderNode) {
		t.Errorf("got %v", err)
	}
}

func TestKeyOfAMemberStaysOutOfTheLog(t *testing.T) {
	t.Parallel()
	as := wire.AsMember{MemberKey: "the key"}
	for typ, req := range map[fsm.MessageType]any{
		fsm.Register: &wire.RegisterRequest{Node: "db", AsMember: as}, fsm.Deregister: &wire.DeregisterRequest{Node: "db", AsMember: as},
	} {
		entry, err := fsm.New(hclog.NewNullLogger()).Encode(typ, req)
		must(t, err)
		if bytes.Contains(entry.Entries[0], []byte("MemberKey")) {
			t.Errorf("got %q", entry.Entries)
		}
	}
}

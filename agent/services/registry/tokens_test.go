package registry_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// guarded is a catalog with access control. tokens says what each token permits: "node", the IDs of
// services, and "read". A token that is not in it is unknown.
type guarded struct {
	*catalog
	tokens map[string][]string
	used   []string // "what token", for each write
}

func (g *guarded) Call(ctx context.Context, method string, args, reply any) error {
	var need string
	secret := args.(wire.WithToken).RequestToken()
	g.mu.Lock()
	rights, known := g.tokens[secret]
	switch req := args.(type) {
	case *wire.NodeSpecificRequest:
		need = "read"
	case *wire.RegisterRequest:
		switch {
		case req.Service != nil:
			need = req.Service.ID
		case req.Check != nil && req.Check.ServiceID != "":
			need = req.Check.ServiceID
		default:
			need = "node"
		}
		if !req.SkipNodeUpdate {
			need = "node"
		}
	case *wire.DeregisterRequest, *wire.CheckResultRequest:
		need = "node"
	}
	if *args.(wire.WithMember).Member() != "" {
		rights = append([]string{"read", "node"}, rights...)
	}
	if need != "read" {
		g.used = append(g.used, need+" "+secret)
	}
	g.mu.Unlock()
	switch {
	case !known:
		return wire.ErrACLNotFound
	case slices.Contains(rights, need):
		return g.catalog.Call(ctx, method, args, reply)
	case need != "read":
		return fmt.Errorf("%w: token lacks permission", wire.ErrPermissionDenied)
	}
	if list, ok := reply.(*wire.IndexedNodeServiceList); ok && slices.Contains(rights, "node") {
		g.with(func() { list.NodeServices.Node, list.ResultsFilteredByACLs = g.node, len(g.services) > 0 })
	}
	return nil // everything else is left out, and nothing says so
}

func (g *guarded) usedTokens() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	used := g.used
	g.used = nil
	slices.Sort(used)
	return strings.Join(used, ", ")
}

// slots are the tokens of the agent.
type slots struct{ node, file, api, memberKey string }

func (s slots) ForNode() string   { return s.node }
func (s slots) MemberKey() string { return s.memberKey }
func (s slots) ForService(fromFile bool) string {
	if fromFile {
		return s.file
	}
	return s.api
}
func (slots) Accessor(_ context.Context, token string) string { return "accessor-of-" + token }

func TestEachRegistrationHasItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node"}, "file": {"f"}, "api": {"a"}, "own": {"o"}}}
		reg := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent", file: "file", api: "api"}, Services: []*registry.Service{service("f")}})
		own := service("o", &checks.Definition{TTL: time.Hour})
		own.Token = "own"
		must(t, reg.RegisterService(own, false))
		must(t, reg.RegisterService(service("a"), false))
		defer start(t, reg)()
		settle(t, g.catalog, "+node", "+service a", "+service f", "+service o", "+check service:o")
		if got, want := g.usedTokens(), "a api, f file, node agent, o own"; got != want {
			t.Errorf("used %s, want %s", got, want)
		}
		must(t, reg.DeregisterService("o"))
		settle(t, g.catalog, "-service o")
		if got, want := g.usedTokens(), "node agent"; got != want {
			t.Errorf("a removal used %s, want %s", got, want)
		}
	})
}

// An agent whose token does not permit to see its own node does not know what the catalog has. It goes on trying to
// remove a service, and succeeds when its token permits that.
func TestRemovalWaitsForTheRight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": nil, "own": {"o"}, "": nil}}
		node := nodeOne()
		g.node = &node
		reg := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}})
		own := service("o")
		own.Token = "own"
		must(t, reg.RegisterService(own, false))
		defer start(t, reg)()
		settle(t, g.catalog, "+service o")
		must(t, reg.DeregisterService("o"))
		time.Sleep(5 * time.Minute) // with some comparisons
		g.mu.Lock()
		g.tokens["agent"] = []string{"node"}
		g.mu.Unlock()
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		if len(g.services) > 0 {
			t.Errorf("the catalog still has %v", g.services)
		}
	})
}

// Refused registrations give the log lines that people have alerts on, once. The agent's token need
// not permit anything for services with tokens of their own.
func TestRegistrationsBlockedByACLs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": nil, "own": {"o"}, "": nil}}
		node := nodeOne()
		g.node = &node // the servers have it from gossip
		var log bytes.Buffer
		reg := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}, Log: hclog.New(&hclog.LoggerOptions{Output: &log})})
		own := service("o")
		own.Token = "own"
		must(t, reg.RegisterService(own, false))
		must(t, reg.RegisterService(service("w"), false))
		must(t, reg.RegisterCheck(&checks.Definition{ID: "c", Name: "c", TTL: time.Hour}))
		stop := start(t, reg)
		time.Sleep(time.Hour)
		stop()
		if w := g.writes(); len(w) == 0 || w[0] != "+service o" || slices.Contains(w, "+service w") {
			t.Errorf("writes %q", w)
		}
		for _, line := range []string{
			"Node info update blocked by ACLs: node=" + nodeOne().ID + " accessorID=accessor-of-agent",
			"Service registration blocked by ACLs: service=w accessorID=accessor-of-",
			"Check registration blocked by ACLs: check=c accessorID=accessor-of-",
		} {
			if n := strings.Count(log.String(), line); n != 1 {
				t.Errorf("%d lines with %q in\n%s", n, line, log.String())
			}
		}
	})
}

// A service outlives the deletion of its token: the agent keeps its checks up to date, and names the token as dead.
func TestServiceWithDeadToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node", "w"}, "own": {"w"}}}
		reg := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}})
		w := service("w", &checks.Definition{ID: "c", TTL: time.Hour})
		w.Token = "own"
		must(t, reg.RegisterService(w, false))
		defer start(t, reg)()
		settle(t, g.catalog, "+node", "+service w", "+check c")
		if dead := reg.DeadTokens(); len(dead) > 0 {
			t.Errorf("dead tokens %q", dead)
		}
		g.with(func() { delete(g.tokens, "own") })
		must(t, reg.UpdateTTL("c", "passing", ""))
		settle(t, g.catalog, "+check c")
		if dead := reg.DeadTokens(); !slices.Equal(dead, []string{"check c"}) {
			t.Errorf("dead tokens %q", dead)
		}
		must(t, reg.DeregisterService("w"))
		settle(t, g.catalog, "-service w")
		if dead := reg.DeadTokens(); len(dead) > 0 {
			t.Errorf("dead tokens %q", dead)
		}
	})
}

// A removal that is refused waits until it is permitted, also while the agent cannot see the
// catalog. With a dead token of its own, the agent still registers services that have others.
func TestAgentWithoutRights(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node"}, "own": {"w", "x"}, "anonymous": nil}}
		reg := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}})
		w := service("w")
		w.Token = "own"
		must(t, reg.RegisterService(w, false))
		defer start(t, reg)()
		settle(t, g.catalog, "+node", "+service w")
		g.with(func() { delete(g.tokens, "agent") })
		must(t, reg.DeregisterService("w"))
		x := service("x")
		x.Token = "own"
		must(t, reg.RegisterService(x, false))
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if writes := g.writes(); len(writes) == 0 || slices.Contains(writes, "-service w") || writes[0] != "+service x" {
			t.Errorf("writes %q", writes)
		}
		g.with(func() { g.tokens["agent"] = []string{"read", "node"} })
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if writes := g.writes(); !slices.Contains(writes, "-service w") {
			t.Errorf("writes %q", writes)
		}
	})
}

// Refusal is an error exactly while the catalog is wrong about a service.
func TestRefusal(t *testing.T) {
	for name, row := range map[string]struct {
		rights                 []string
		registered, afterwards bool // whether there is a refusal with the service, and after its removal
	}{
		"all rights":            {[]string{"read", "node", "web"}, false, false},
		"no right for the node": {[]string{"web"}, false, true},
		"no rights":             {nil, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"": row.rights}}
			reg := newRegistry(t, registry.Config{RPC: g})
			defer start(t, reg)()
			must(t, reg.RegisterService(service("web", &checks.Definition{TTL: time.Hour}), false))
			time.Sleep(5 * time.Minute)
			if err := reg.Refusal(); (err != nil) != row.registered {
				t.Errorf("%s, with the service: %v", name, err)
			}
			must(t, reg.DeregisterService("web"))
			time.Sleep(5 * time.Minute)
			if err := reg.Refusal(); (err != nil) != row.afterwards {
				t.Errorf("%s, after its removal: %v", name, err)
			}
		})
	}
}

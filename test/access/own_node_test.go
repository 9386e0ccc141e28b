package access

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// startMembers starts two servers that deny by default, and returns them with a function that starts a client. No agent has an ACL token.
// Each has the metadata "rack", which only the agent itself writes into the catalog.
func startMembers(t *testing.T) (c *harness.Cluster, s1, s2 *harness.Agent, addClient func(name string) *harness.Agent) {
	t.Helper()
	c = harness.NewChecked(t)
	c.Token(harness.RootToken)
	meta := harness.Keys{"node_meta": harness.Keys{"rack": "a"}}
	acl := harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken}}}
	s1 = c.AddServer("s1")
	harness.Configure(t, s1, acl, meta)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	s2 = c.AddServer("s2")
	harness.Configure(t, s2, acl, meta)
	joinFlag := func(args ...string) string {
		return "-join-token=" + harness.JoinToken(t, c, s1, append(args, "-token="+harness.RootToken)...)
	}
	harness.Must(t, s2.Start(joinFlag("-server")))
	harness.AwaitVoters(t, s1, 2)
	return c, s1, s2, func(name string) *harness.Agent {
		a := c.AddClient(name)
		harness.Configure(t, a, meta)
		harness.Must(t, a.Start(joinFlag()))
		return a
	}
}

// awaitNode waits until the catalog has a node with this rack, and with the service "old" or without it.
func awaitNode(t *testing.T, s *harness.Agent, name, rack string, hasOld bool) {
	t.Helper()
	harness.Await(t, "the node "+name, func() error {
		var got wire.NodeServices
		if err := s.GetJSON("/v1/catalog/node/"+name, &got); err != nil {
			return err
		}
		if got.Node == nil || got.Node.Meta["rack"] != rack || (got.Services["old"] != nil) != hasOld {
			return fmt.Errorf("got %+v with the services %v", got.Node, got.Services)
		}
		return nil
	})
}

func registerOld(t *testing.T, s *harness.Agent, node string) {
	t.Helper()
	body := fmt.Sprintf(`{"Node": %q, "Address": "192.0.2.1", "SkipNodeUpdate": true, "Service": {"Service": "old"}}`, node)
	_, err := s.Do(http.MethodPut, "/v1/catalog/register", []byte(body))
	harness.Must(t, err)
}

func TestJoinTokenIsAllThatAnAgentNeeds(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c, s1, s2, addClient := startMembers(t)
	client := addClient("client")
	for _, a := range c.Agents() {
		awaitNode(t, s1, a.Name, "a", false)
		if text := a.Log().String(); strings.Contains(text, "blocked by ACLs") {
			t.Errorf("%s warns about its node", a.Name)
		}
		// Its programs get nothing.
		for _, path := range []string{"/v1/catalog/register", "/v1/catalog/deregister"} {
			body := fmt.Sprintf(`{"Node": %q, "Address": "192.0.2.1"}`, a.Name)
			if _, err := a.Do(http.MethodPut, path+"?token=anonymous", []byte(body)); err == nil || !strings.Contains(err.Error(), "status 403") {
				t.Errorf("%s on %s: got %v", path, a.Name, err)
			}
		}
		if body, err := a.Get("/v1/catalog/node/" + a.Name + "?token=anonymous"); err != nil || strings.Contains(string(body), a.Name) {
			t.Errorf("the node %s, for a program without a token: got %s, %v", a.Name, body, err)
		}
	}

	// A restore brings back a service that the client does not have, and a restart of all servers loses no right.
	client.Kill()
	registerOld(t, s1, "client")
	snapshot, err := s1.Get("/v1/snapshot")
	harness.Must(t, err)
	harness.Must(t, client.Return())
	awaitNode(t, s1, "client", "a", false)
	client.Kill()
	_, err = s1.Do(http.MethodPut, "/v1/snapshot", snapshot)
	harness.Must(t, err)
	awaitNode(t, s1, "client", "a", true)
	for _, s := range []*harness.Agent{s1, s2} {
		s.Kill()
		harness.Must(t, s.Return())
	}
	harness.Must(t, client.Return())
	awaitNode(t, s1, "client", "a", false)

	// A configured token wins, also if it permits less.
	mark := client.Log().Mark()
	secret := filepath.Join(c.Dir, "no-rights")
	harness.RunWithToken(t, c, s1, harness.RootToken, "acl token create -service-identity=web -token-sink-file="+secret)
	token, err := os.ReadFile(secret)
	harness.Must(t, err)
	withToken := harness.Keys{"acl": harness.Keys{"tokens": harness.Keys{"agent": strings.TrimSpace(string(token))}}}
	for _, rack := range []string{"a", "b"} { // the token first
		harness.Reload(t, client, true, withToken, harness.Keys{"node_meta": harness.Keys{"rack": rack}})
	}
	harness.WantLog(t, client, mark, "Node info update blocked by ACLs")
}

// An agent joins under the name of a node in the catalog. It gets that node when it has followed the advice in its log.
func TestJoinTokenOpensNoOlderNode(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c, s1, _, addClient := startMembers(t)
	registerOld(t, s1, "db")
	db := addClient("db")
	harness.WantLog(t, db, 0, "Node info update blocked by ACLs.*delete that node with PUT /v1/catalog/deregister")
	harness.WantLog(t, s1, 0, "a node that was registered for another machine.* member=db .* node_addr=192.0.2.1")
	harness.AwaitOutput(t, s1, 2, "The servers reject services or checks from db", "health", "-token="+harness.RootToken)
	awaitNode(t, s1, "db", "", true)
	_, err := s1.Do(http.MethodPut, "/v1/catalog/deregister", []byte(`{"Node": "db"}`))
	harness.Must(t, err)
	awaitNode(t, s1, "db", "a", false)

	// If the older node has the check serfHealth, gossip deletes it when the agent leaves.
	registerOld(t, s1, "web")
	web := addClient("web")
	web.Kill()
	_, err = s1.Do(http.MethodPut, "/v1/catalog/register", []byte(`{"Node": "web", "Address": "192.0.2.1", "Check": {"CheckID": "serfHealth"}}`))
	harness.Must(t, err)
	mark := web.Log().Mark()
	harness.Must(t, web.Return())
	harness.WantLog(t, web, mark, "Node info update blocked by ACLs.*run lictor leave on this agent, and start it again")
	r, err := web.CLI(c.Dir, "leave")
	if err != nil || r.Code != 0 {
		t.Fatalf("%+v, %v", r, err)
	}
	_, err = web.Stop(syscall.SIGTERM)
	harness.Must(t, err)
	harness.Must(t, web.Start())
	awaitNode(t, s1, "web", "a", false)
}

// A machine is set up again under its name. It gets the node, without the services of the old installation.
func TestReinstalledMachineInheritsNoServices(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c, s1, s2, addClient := startMembers(t)
	token := "-token=" + harness.RootToken
	s3 := c.AddServer("s3")
	harness.Configure(t, s3, harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny"}, "node_meta": harness.Keys{"rack": "a"}})
	harness.Must(t, s3.Start("-join-token="+harness.JoinToken(t, c, s1, "-server", token)))
	harness.AwaitVoters(t, s1, 3)
	sameID, newID, pruned := addClient("same-id"), addClient("new-id"), addClient("pruned")
	machines := []*harness.Agent{sameID, newID, pruned, s2}
	for _, a := range machines {
		awaitNode(t, s1, a.Name, "a", false)
		a.Kill()
		registerOld(t, s1, a.Name)
	}
	for _, a := range machines {
		harness.WantLog(t, s1, 0, "member failed, marking health critical: member="+a.Name)
		id, err := os.ReadFile(filepath.Join(a.DataDir(), "node-id"))
		harness.Must(t, err)
		harness.Must(t, os.RemoveAll(a.DataDir()))
		if a == pruned {
			harness.RunWithToken(t, c, s1, harness.RootToken, "force-leave", "-prune", a.Name)
		}
		flags := []string{"-join-token=" + harness.JoinToken(t, c, s1, fmt.Sprint("-server=", a.Server), token)}
		if a != newID {
			flags = append(flags, "-node-id="+strings.TrimSpace(string(id)))
		}
		harness.Must(t, a.Start(flags...))
		awaitNode(t, s1, a.Name, "a", false)
	}
}

// A member takes the name of another one that has left. It writes that node when it has followed the advice in its log.
func TestRenameToTheNameOfAnotherMember(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c, s1, _, addClient := startMembers(t)
	db, web := addClient("db"), addClient("web")
	for _, a := range []*harness.Agent{db, web} {
		awaitNode(t, s1, a.Name, "a", false)
		_, err := a.Stop(syscall.SIGINT)
		harness.Must(t, err)
	}
	harness.WantLog(t, s1, 0, "deregistering a node: node=db")
	harness.Must(t, web.Launch("-node=db"))
	harness.WantLog(t, web, 0, "Node info update blocked by ACLs.*a token for its node: lictor acl set-agent-token agent @FILE")
	awaitNode(t, s1, "db", "", false)

	file := filepath.Join(c.Dir, "db.token")
	harness.RunWithToken(t, c, s1, harness.RootToken, "acl token create -node-identity=db:dc1 -token-sink-file="+file)
	harness.RunWithToken(t, c, web, harness.RootToken, "acl set-agent-token", "agent", "@"+file)
	awaitNode(t, s1, "db", "a", false)
}

// A member without an ACL token crashes, and comes back at another address, and then with another name.
func TestMemberMovesAndIsRenamed(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c, s1, _, addClient := startMembers(t)
	web := addClient("web")
	awaitNode(t, s1, "web", "a", false)
	for i, name := range []string{"web", "shop"} {
		web.Kill()
		addr := c.IP(100 + i)
		harness.Must(t, web.Launch("-node="+name, "-bind="+addr, "-advertise="+addr))
		harness.Await(t, name+" is alive at "+addr, func() error {
			var node wire.NodeServices
			var checks []wire.HealthCheck
			if err := errors.Join(s1.GetJSON("/v1/catalog/node/"+name, &node), s1.GetJSON("/v1/health/node/"+name, &checks)); err != nil {
				return err
			}
			if node.Node == nil || node.Node.Address != addr || len(checks) != 1 || checks[0].Status != wire.HealthPassing {
				return fmt.Errorf("got %+v with the checks %+v", node.Node, checks)
			}
			return nil
		})
		awaitNode(t, s1, name, "a", false)
	}
}

//go:build linux && network

package network

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// The tokens of clusters with access control.
const (
	managementToken = "6f1c1d0e-52b4-4a53-9a4e-0d6f3a1b7c01"
	programToken    = "6f1c1d0e-52b4-4a53-9a4e-0d6f3a1b7c02"
)

// programRules are the rights of programToken. If it could write the node "stolen", lictor evict would report it as a way back in.
const programRules = `
key_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }
node_prefix "" { policy = "write" }
node "stolen" { policy = "read" }
event_prefix "" { policy = "write" }
agent_prefix "" { policy = "read" }
operator = "read"
`

// setup is a kind of cluster.
type setup struct {
	name           string
	joinTokens     bool // it is founded with -authority and join tokens; other clusters begin in plaintext, and get lictor secure
	acl            bool // access control denies what no token permits
	twoDatacenters bool
	noWANPool      bool // the datacenters do not join each other
	oneServer      bool
}

var (
	encrypted      = setup{name: "encrypted", joinTokens: true}
	withACL        = setup{name: "acl", acl: true}
	twoDatacenters = setup{name: "two-datacenters", twoDatacenters: true}
)

// cluster is the datacenter dc1 with the servers s1 to s3 and the client agents c1 and c2. The faults hit dc1. If
// there is a dc2, it has one server. Only the test's goroutine may call the methods.
type cluster struct {
	*harness.Cluster
	t *testing.T
	setup

	servers, clients []*harness.Agent // of dc1
	remote           *harness.Agent   // the server of dc2, or nil
	evicted          *harness.Agent   // is no longer expected to be a member

	files   int         // counts the calls of set
	env     []string    // for the commands of the operator
	ca      *harness.CA // has signed the certificates that are made by hand
	repairs []func()    // for undo

	// The roles when the load began. c1 uses the leader, and c2 uses followers[0].
	leader    *harness.Agent
	followers []*harness.Agent
}

// newCluster returns a cluster whose agents have not been started.
func newCluster(t *testing.T, s setup) *cluster {
	c := &cluster{Cluster: harness.NewNetwork(t, t.TempDir()), t: t, setup: s}
	c.CheckAtEnd()
	c.servers = []*harness.Agent{c.AddServer("s1")}
	if !s.oneServer {
		c.servers = append(c.servers, c.AddServer("s2"), c.AddServer("s3"))
	}
	c.clients = []*harness.Agent{c.AddClient("c1"), c.AddClient("c2")}
	if s.twoDatacenters {
		c.remote = c.AddServer("remote")
		c.remote.Datacenter = "dc2"
	}
	if s.acl {
		c.Token(managementToken)
		c.env = []string{"LICTOR_HTTP_TOKEN=" + managementToken}
	}
	return c
}

// configure writes the configuration of an agent. It leaves out that of the harness, which shortens timers.
func (c *cluster) configure(a *harness.Agent, more map[string]any) {
	conf := map[string]any{"node_name": a.Name, "datacenter": a.Datacenter, "data_dir": a.DataDir(), "bind_addr": a.IP}
	var serverIPs []string
	for _, s := range c.servers {
		serverIPs = append(serverIPs, s.IP)
	}
	switch {
	case a == c.remote && c.noWANPool:
	case a == c.remote:
		conf["retry_join_wan"] = serverIPs
	case a == c.servers[0]: // as in the guide, the first server has no retry_join
	case a.Server:
		conf["retry_join"] = serverIPs[:1]
	default:
		conf["retry_join"] = serverIPs
	}
	tokens := map[string]any{"agent": managementToken, "dns": programToken}
	if a.Server {
		conf["server"], conf["raft_min_free_disk_mb"] = true, 0 // tests may run where the disk is nearly full
		tokens["initial_management"] = managementToken
	}
	if c.acl {
		conf["acl"] = map[string]any{"enabled": true, "default_policy": "deny", "tokens": tokens}
	}
	maps.Copy(conf, more)
	b, err := json.Marshal(conf)
	harness.Must(c.t, err)
	harness.Must(c.t, a.Put(map[string][]byte{"agent.json": b}))
	a.Bare = true
	harness.Must(c.t, os.MkdirAll(filepath.Join(a.Dir, settingsDir), 0o700))
	a.Flags("-config-file=agent.json", "-config-dir="+settingsDir)
}

// settingsDir has the files that set writes.
const settingsDir = "settings"

// set adds settings to the configuration of agents, for their next start or reload. Later settings win.
func (c *cluster) set(hcl string, agents ...*harness.Agent) {
	c.files++
	for _, a := range agents {
		harness.Must(c.t, os.MkdirAll(filepath.Join(a.Dir, settingsDir), 0o700))
		harness.Must(c.t, a.Put(map[string][]byte{fmt.Sprintf("%s/%03d.hcl", settingsDir, c.files): []byte(hcl)}))
	}
}

// startPlaintext starts all agents, without encryption unless set has configured it, and waits until the cluster is whole.
func (c *cluster) startPlaintext() {
	c.wire()
	for _, a := range c.Agents() {
		more := map[string]any{}
		switch {
		case a == c.remote:
			more["bootstrap_expect"] = 1
		case a.Server:
			more["bootstrap_expect"] = len(c.servers)
		}
		c.configure(a, more)
		c.launch(a)
	}
	c.awaitStart()
}

// startWithJoinTokens founds an encrypted cluster as the guide does, and waits until it is whole.
func (c *cluster) startWithJoinTokens() {
	c.wire()
	founder := c.servers[0]
	c.configure(founder, map[string]any{"authority": map[string]any{"enabled": true}})
	c.launch(founder)
	for _, a := range without(c.Agents(), founder) {
		c.giveJoinToken(a, founder)
		c.configure(a, map[string]any{"join_token_file": "token"})
		c.launch(a)
	}
	c.awaitStart()
}

// giveJoinToken makes a join token on a server, and puts it into the file "token" of an agent.
func (c *cluster) giveJoinToken(a, server *harness.Agent) {
	var token struct{ Token string }
	c.await("a join token", func() error {
		r, err := server.CLIOnMachine("join-token", "create", "-format=json", fmt.Sprint("-server=", a.Server))
		if err != nil || r.Code != 0 {
			return errors.Join(err, errors.New(r.Stderr))
		}
		return json.Unmarshal([]byte(r.Stdout), &token)
	})
	harness.Must(c.t, a.Put(map[string][]byte{"token": []byte(token.Token)}))
}

// awaitStart makes the token of the programs and of DNS, and waits until a new cluster is whole.
func (c *cluster) awaitStart() {
	for _, a := range c.Agents() {
		harness.Must(c.t, a.Ready())
	}
	c.await("the cluster to be assembled", c.assembled)
	if c.acl {
		c.put(c.servers[0], "/v1/acl/policy", map[string]any{"Name": "program", "Rules": programRules})
		c.put(c.servers[0], "/v1/acl/token", map[string]any{"SecretID": programToken, "Policies": []any{map[string]any{"Name": "program"}}})
		c.Token(programToken)
	}
	c.awaitWhole()
}

// start starts all agents, and waits until the cluster is encrypted and whole.
func (c *cluster) start() {
	if c.joinTokens {
		c.startWithJoinTokens()
		return
	}
	c.startPlaintext()
	c.repeatUntilOK(c.servers[0], "secure", "-yes")
	c.awaitWhole()
}

// launch starts an agent and waits until it listens. Its API may still refuse tokens, if there is no leader.
func (c *cluster) launch(a *harness.Agent) {
	harness.Must(c.t, a.Launch())
	c.await(a.Name+" to listen", func() error {
		_, err := a.Get("/")
		if _, ok := errors.AsType[*harness.StatusError](err); ok {
			return nil
		}
		return err
	})
}

// findLeader notes who leads and who follows.
func (c *cluster) findLeader() {
	c.leader = c.awaitLeader(c.servers...)
	c.followers = without(c.servers, c.leader)
}

// assignRoles notes who leads, and gives each client agent its server.
func (c *cluster) assignRoles() {
	c.findLeader()
	c.steer(c.clients[0], c.leader)
	c.steer(c.clients[1], c.followers[0])
	c.t.Logf("%s leads and serves c1, %s serves c2", c.leader.Name, c.followers[0].Name)
}

func without(agents []*harness.Agent, a *harness.Agent) []*harness.Agent {
	return slices.DeleteFunc(slices.Clone(agents), func(other *harness.Agent) bool { return other == a })
}

// await ends the test unless ok returns nil within harness.Patience.
func (c *cluster) await(what string, ok func() error) {
	c.t.Helper()
	harness.Must(c.t, harness.Poll(what, ok))
}

// put sends a request that may be repeated, until it succeeds. It returns the answer.
func (c *cluster) put(a *harness.Agent, path string, body any) (answer []byte) {
	c.t.Helper()
	b, err := json.Marshal(body)
	harness.Must(c.t, err)
	c.await("PUT "+path, func() error {
		answer, err = a.Do(http.MethodPut, path, b)
		return err
	})
	return answer
}

// awaitLeader waits until one of the servers says that it leads, and returns that server.
func (c *cluster) awaitLeader(servers ...*harness.Agent) (leader *harness.Agent) {
	c.t.Helper()
	c.await("a leader", func() error {
		for _, s := range servers {
			var address string
			if s.GetJSON("/v1/status/leader", &address) == nil && address == s.Addr(harness.RPCPort) {
				leader = s
				return nil
			}
		}
		return fmt.Errorf("none of %s leads", addresses(servers...))
	})
	return leader
}

// voters returns the names of the servers that vote, sorted.
func voters(asked *harness.Agent) (names []string, err error) {
	var configuration struct {
		Servers []struct {
			Node  string
			Voter bool
		}
	}
	err = asked.GetJSON("/v1/operator/raft/configuration", &configuration)
	for _, s := range configuration.Servers {
		if s.Voter {
			names = append(names, s.Node)
		}
	}
	slices.Sort(names)
	return names, err
}

// awaitRemoval waits until autopilot has given up a server that is away.
func (c *cluster) awaitRemoval(away *harness.Agent) {
	c.t.Helper()
	asked := without(c.servers, away)[0]
	c.await("autopilot to remove "+away.Name, func() error {
		names, err := voters(asked)
		if err != nil {
			return err
		}
		members, err := asked.Members(false)
		if len(names) != 2 || members[away.Name] != "left" {
			return errors.Join(fmt.Errorf("the voters are %v, and the members %v", names, members), err)
		}
		return nil
	})
}

// awaitOblivion waits until no agent sends anything to a server that is away. The server then has to find the others by itself.
func (c *cluster) awaitOblivion(away *harness.Agent) {
	c.t.Helper()
	const gossipToTheDead = 30 * time.Second // for so long, memberlist goes on gossiping to a failed member
	c.awaitRemoval(away)
	time.Sleep(gossipToTheDead) // real time: the length of the fault
}

// assembled returns an error unless all servers vote and all agents see each other alive.
func (c *cluster) assembled() error {
	names, err := voters(c.servers[len(c.servers)/2])
	if err != nil || len(names) != len(c.servers) {
		return errors.Join(fmt.Errorf("the voters are %v", names), err)
	}
	local := without(without(c.Agents(), c.remote), c.evicted)
	for _, a := range local {
		if err := seesAlive(a, local, false); err != nil {
			return err
		}
	}
	if c.remote == nil || c.noWANPool {
		return nil
	}
	servers := append(slices.Clone(c.servers), c.remote)
	for _, s := range servers {
		if err := seesAlive(s, servers, true); err != nil {
			return err
		}
	}
	return nil
}

func seesAlive(a *harness.Agent, others []*harness.Agent, wan bool) error {
	members, err := a.Members(wan)
	if err != nil {
		return err
	}
	for _, other := range others {
		name := other.Name
		if wan {
			name += "." + other.Datacenter
		}
		if members[name] != "alive" {
			return fmt.Errorf("%s sees %s as %q", a.Name, name, members[name])
		}
	}
	return nil
}

// awaitWhole waits until the cluster is assembled, and lictor health has no complaint.
func (c *cluster) awaitWhole() {
	c.t.Helper()
	c.await("the cluster to be whole", c.assembled)
	c.repeatUntilOK(c.clients[0], "health")
}

// lictor runs a command on the machine of an agent, as its operator. It may be called from any goroutine.
func (c *cluster) lictor(a *harness.Agent, args ...string) (output string, err error) {
	r, err := a.CLIOnMachineWith(c.env, args...)
	output = r.Stdout + r.Stderr
	if err == nil && r.Code != 0 {
		err = fmt.Errorf("exit status %d", r.Code)
	}
	if err != nil {
		err = fmt.Errorf("lictor %s on %s: %w\n%s", strings.Join(args, " "), a.Name, err, output)
	}
	return output, err
}

// repeatUntilOK runs a command until its exit status is 0.
func (c *cluster) repeatUntilOK(a *harness.Agent, args ...string) {
	c.t.Helper()
	c.await("lictor "+args[0]+" to end well", func() error {
		_, err := c.lictor(a, args...)
		return err
	})
}

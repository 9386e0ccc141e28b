//go:build image && linux

package image

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// cluster is a project whose containers are all agents, and have the node names of their services.
// The names of its servers begin with "server".
type cluster struct {
	*project
	written []string // what consul kv get -recurse must show
}

// fromManual returns the group of the one match of expr in the guide.
func fromManual(t *testing.T, expr string) string {
	matches := regexp.MustCompile(expr).FindAllStringSubmatch(readFile(t, "../../docs/guides/containers.md"), -1)
	if len(matches) != 1 {
		t.Fatalf("the guide has %d matches of %q, want 1", len(matches), expr)
	}
	return matches[0][1]
}

func clusterOfTheManual(t *testing.T, img *image) *cluster {
	c := &cluster{project: newProject(t, img, fromManual(t, "(?s)```yaml\n(.*?)```"))}
	for name, s := range c.services {
		harness.WantMatch(t, "the image of "+name, s.Image, `^localhost/lictor-consul:`)
	}
	c.step("up", c.up)
	return c
}

// step makes a change. Then it waits until gossip, Raft and the catalog have the present addresses, and
// every agent can write, and reads all that was written before.
func (c *cluster) step(name string, change func()) {
	c.t.Helper()
	begin := time.Now()
	defer func() { c.t.Logf("%s: %s", name, time.Since(begin).Round(time.Second/10)) }()
	change()
	var members, nodes, voters []string
	for _, agent := range c.containers {
		addr := regexp.QuoteMeta(agent.address())
		members = append(members, agent.name+` +`+addr+`:8301 +alive`)
		nodes = append(nodes, agent.name+` +\S+ +`+addr+` `)
		if strings.HasPrefix(agent.name, "server") {
			voters = append(voters, agent.name+` +\S+ +`+addr+`:8300 +(leader|follower) +true`)
		}
	}
	for _, agent := range c.containers {
		agent.awaitExec("consul members", members...)
	}
	c.containers[0].awaitExec("consul operator raft list-peers", voters...)
	c.containers[0].awaitExec("consul catalog nodes", nodes...)
	for _, agent := range c.containers {
		agent.awaitHealthy()
		key := fmt.Sprint("key", len(c.written))
		agent.awaitExec("consul kv put " + key + " " + agent.id)
		c.written = append(c.written, key+":"+agent.id)
		agent.awaitExec("consul kv get -recurse", c.written...)
	}
}

func (c *cluster) restartLeader() {
	var leader *container
	c.containers[0].await("a leader", func() error {
		peers, err := c.containers[0].exec("consul", "operator", "raft", "list-peers")
		for _, leader = range c.containers {
			if regexp.MustCompile(leader.address() + `:8300 +leader`).MatchString(peers) {
				return nil
			}
		}
		return fmt.Errorf("there is none: %s (error: %v)", peers, err)
	})
	stop(leader)
	leader.start()
}

// recreate replaces all containers. The new ones have new addresses.
func (c *cluster) recreate() {
	c.down()
	c.up()
}

// swapAddresses replaces all containers. Each of the named services gets the address of the next one.
func (c *cluster) swapAddresses(names ...string) {
	var hostNumbers []int
	for _, name := range names {
		hostNumbers = append(hostNumbers, c.container(name).hostNumber)
	}
	c.down()
	for i, name := range names {
		c.create(name, hostNumbers[(i+1)%len(names)]).start()
	}
	c.up()
}

func (c *cluster) secure() {
	c.container("server1").wantExec(fromManual(c.t, "docker compose exec server1 (consul secure.*)")+" -yes", "strict")
}

func TestClusterOfTheManual(t *testing.T) {
	t.Parallel()
	for _, posture := range []string{"plain", "strict"} {
		t.Run(posture, func(t *testing.T) {
			t.Parallel()
			c := clusterOfTheManual(t, dropInImage(t))
			if posture == "strict" {
				c.step("secure", c.secure)
			}
			c.step("restart of the leader", c.restartLeader)
			c.step("new addresses", c.recreate)
			c.step("all agents swap addresses", func() { c.swapAddresses("client", "server1", "server2", "server3") })
			c.step("all servers swap addresses", func() { c.swapAddresses("server1", "server2", "server3") })
			if posture == "plain" {
				c.step("secure", c.secure)
			}
			c.container("client").awaitExec("consul encryption status -wait=strict", "strict")
		})
	}
}

func TestClusterOpensTheVolumesOfConsul(t *testing.T) {
	t.Parallel()
	c := clusterOfTheManual(t, consulImage(t))
	const idFile = "/consul/data/node-id"
	id := readFile(t, c.container("server1").path(idFile))
	for _, s := range c.services {
		s.StopSignal = "" // a file for Consul does not have this line
	}
	c.image = dropInImage(t)
	c.step("new image", c.recreate)
	harness.WantMatch(t, "the node ID", readFile(t, c.container("server1").path(idFile)), id)
	c.step("restart of the leader", c.restartLeader)
}

func TestClusterIsReplacedOneByOneAndBack(t *testing.T) {
	t.Parallel()
	consul := consulImage(t)
	c := clusterOfTheManual(t, consul)
	replace := func(signal string, names ...string) {
		for _, name := range names {
			c.step(name+" after "+signal, func() {
				old := c.container(name)
				old.signal(signal)
				old.wait()
				c.containers = slices.DeleteFunc(c.containers, func(other *container) bool { return other == old })
				c.create(name, old.hostNumber).start()
			})
		}
	}
	c.image = dropInImage(t)
	replace("KILL", "client", "server1", "server2", "server3")
	c.image = consul
	replace("QUIT", "server1", "server2", "server3", "client")
}

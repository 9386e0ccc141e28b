package harness

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// NewNetwork makes a cluster whose agents have a network namespace each, joined
// by a bridge that the test itself is on too, so that agents can be cut off from
// each other (Cut, Heal). It skips t where that needs rights or tools that are
// not there: root, and the ip command of iproute2.
func NewNetwork(t testing.TB, dir string) *Cluster {
	t.Helper()
	return NewNetworkAt(t, dir, newPrefix())
}

// NewNetworkAt is NewNetwork with the /24 that begins with prefix, such as "10.0.0.". It is for tests in a network namespace of their
// own, where no real network has these addresses.
func NewNetworkAt(t testing.TB, dir, prefix string) *Cluster {
	t.Helper()
	if !CanNetwork() {
		t.Skip("network namespaces need root, and the ip command of iproute2")
	}
	bin, err := Binary()
	if err != nil {
		t.Fatal(err)
	}
	n := &network{id: fmt.Sprintf("lt%05x", rand.IntN(1<<20))}
	t.Cleanup(n.remove)
	if err := n.make(prefix); err != nil {
		t.Fatal(err)
	}
	c := &Cluster{Dir: dir, t: t, prefix: prefix, bin: bin, net: n}
	t.Cleanup(func() {
		c.Close()
		if t.Failed() {
			c.dumpLogs()
		}
	})
	return c
}

// prefixes has the /24 of each network that this process has made.
var prefixes sync.Map

// newPrefix returns a /24 that no other network of this process has.
func newPrefix() string {
	for {
		prefix := fmt.Sprintf("10.%d.%d.", 64+rand.IntN(128), rand.IntN(256))
		if _, taken := prefixes.LoadOrStore(prefix, true); !taken {
			return prefix
		}
	}
}

// CanNetwork says whether NewNetwork can make network namespaces here.
func CanNetwork() bool {
	if _, err := exec.LookPath("ip"); err != nil || os.Geteuid() != 0 {
		return false
	}
	space := fmt.Sprintf("ltprobe%05x", rand.IntN(1<<20))
	if ip("netns", "add", space) != nil {
		return false
	}
	return ip("netns", "del", space) == nil
}

// network is a bridge and the namespaces that hang on it.
type network struct {
	id     string // of the bridge, and the start of every other name
	spaces []string
}

func (n *network) make(prefix string) error {
	return errors.Join(
		ip("link", "add", n.id, "type", "bridge"),
		ip("addr", "add", prefix+"254/24", "dev", n.id),
		ip("link", "set", n.id, "up"),
	)
}

// Link is the connection of an agent's machine to the bridge of NewNetwork.
type Link struct {
	Namespace string // the machine's network namespace
	Device    string // the interface in that namespace
	Port      string // the interface on the bridge, in the test's namespace
}

// Link returns the agent's link. It is empty unless the cluster is from NewNetwork.
func (a *Agent) Link() Link { return a.link }

// AddMachine adds a machine without an agent to a cluster from NewNetwork. Its address is IP(n).
func (c *Cluster) AddMachine(n int) (Link, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.net.join(c.IP(n))
}

// join makes a namespace that has an address on the bridge.
func (n *network) join(addr string) (Link, error) {
	k := len(n.spaces) + 1
	space := fmt.Sprintf("%s-%d", n.id, k)
	outer, inner := fmt.Sprintf("%so%d", n.id, k), fmt.Sprintf("%si%d", n.id, k)
	n.spaces = append(n.spaces, space)
	return Link{Namespace: space, Device: inner, Port: outer}, errors.Join(
		ip("netns", "add", space),
		ip("link", "add", outer, "type", "veth", "peer", "name", inner, "netns", space),
		ip("link", "set", outer, "master", n.id, "up"),
		ip("-n", space, "addr", "add", addr+"/24", "dev", inner),
		ip("-n", space, "link", "set", inner, "up"),
		ip("-n", space, "link", "set", "lo", "up"),
	)
}

// remove undoes everything; what is not there is no error.
func (n *network) remove() {
	for _, space := range n.spaces {
		ip("netns", "del", space)
	}
	ip("link", "del", n.id)
}

func ip(args ...string) error {
	out, err := exec.Command("ip", args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// Cut cuts an agent off from all other agents of the cluster, in both
// directions and without a reset: packets are lost. The test still reaches it.
func (c *Cluster) Cut(a *Agent) error { return c.routes("replace", a) }

// Heal undoes Cut.
func (c *Cluster) Heal(a *Agent) error { return c.routes("del", a) }

// Block keeps an agent from reaching a TCP port of the others, as a firewall does.
func (c *Cluster) Block(a *Agent, port string) error { return c.rule("add", a, port) }

// Unblock undoes Block.
func (c *Cluster) Unblock(a *Agent, port string) error { return c.rule("del", a, port) }

func (c *Cluster) rule(verb string, a *Agent, port string) error {
	if c.net == nil {
		return errors.New("this cluster has no network of its own")
	}
	return ip("-n", a.link.Namespace, "rule", verb, "pref", "10", "ipproto", "tcp", "dport", port, "prohibit")
}

func (c *Cluster) routes(verb string, a *Agent) error {
	if c.net == nil {
		return errors.New("this cluster has no network of its own")
	}
	var errs []error
	for _, other := range c.Agents() {
		if other == a {
			continue
		}
		errs = append(errs,
			ip("-n", a.link.Namespace, "route", verb, "blackhole", other.IP+"/32"),
			ip("-n", other.link.Namespace, "route", verb, "blackhole", a.IP+"/32"))
	}
	return errors.Join(errs...)
}

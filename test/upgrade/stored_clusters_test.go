package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// storedCluster is an archived cluster that runs again, with this program.
type storedCluster struct {
	*harness.Cluster
	t      *testing.T
	dir    string // of the archive's files
	stored manifest
	clocks *harness.Clocks
	offset time.Duration // of the agents' clocks

	servers, clients, evicted []*harness.Agent
	revoked                   []*harness.Agent // shut out of RPC like the evicted agents, but they still have the gossip key
	absent                    *harness.Agent   // the last client, if it misses a restore and the eviction of a server
}

// openCluster starts the agents of an archive, and checks that nothing is lost. The long form then goes on to change the cluster.
func openCluster(t *testing.T, archive string, clocks *harness.Clocks) {
	c := newStoredCluster(t, archive, clocks)
	startTogether(t, c.Cluster, slices.Concat(c.servers, c.clients)...)
	if trust := awaitSameEncryption(t, c.Cluster, fingerprints{}); trust != c.stored.Trust {
		t.Errorf("the agents use %+v, want %+v", trust, c.stored.Trust)
	}
	c.awaitStoredResponses()
	c.startShutOut()
	c.restoreIntoNewCluster()
	if testing.Short() {
		return
	}
	c.stopAbsent()
	c.restoreIntoSameCluster()
	c.joinWithStoredToken()
	c.evictWhileClientIsDown()
}

// newStoredCluster unpacks an archive, and starts no agent. The agents get their old addresses, which are in their data. Their clocks
// begin a minute after the cluster stopped, so that certificates and tokens never expire.
func newStoredCluster(t *testing.T, archive string, clocks *harness.Clocks) *storedCluster {
	dir, stored := unpack(t, archive)
	reserveNetwork(t, stored.Agents[0].IP)
	c := &storedCluster{
		Cluster: harness.NewChecked(t), t: t, dir: dir, stored: stored, clocks: clocks, offset: time.Until(stored.Stopped) + time.Minute,
	}
	c.Logs.Before = true
	c.Token(stored.Token)
	for _, old := range stored.Agents {
		var a *harness.Agent
		if old.Server {
			a = c.AddServer(old.Name)
		} else {
			a = c.AddClient(old.Name)
		}
		a.IP = old.IP
		a.Set(harness.LongLease)
		clocks.Set(a, c.offset)
		harness.Must(t, a.Config(map[string][]byte{"agent.json": old.Config}))
		harness.Must(t, os.Rename(filepath.Join(dir, old.Name), a.DataDir()))
		switch {
		case old.Evicted && c.hasGossipKey(a):
			c.revoked = append(c.revoked, a)
		case old.Evicted:
			c.evicted = append(c.evicted, a)
		case old.Server:
			c.servers = append(c.servers, a)
		default:
			c.clients = append(c.clients, a)
		}
	}
	// A client from before the roster has no trust statement, and needs one to catch up later.
	if last := c.clients[len(c.clients)-1]; !testing.Short() {
		if _, err := storedTrustOf(last); err == nil {
			c.absent, c.clients = last, c.clients[:len(c.clients)-1]
		}
	}
	return c
}

func (c *storedCluster) hasGossipKey(a *harness.Agent) bool {
	own, err := a.Keyring("local")
	harness.Must(c.t, err)
	ofServers, err := c.servers[0].Keyring("local")
	harness.Must(c.t, err)
	return own == ofServers
}

// reserveNetwork keeps other clusters out of the /24 of an address until t is done, in the same way as harness.New.
func reserveNetwork(t *testing.T, ip string) {
	network, _, _ := strings.CutLast(ip, ".")
	reservation := harness.Listen(t, network+".255:"+harness.RPCPort)
	t.Cleanup(func() { reservation.Close() })
}

// awaitStoredResponses waits until each agent responds as it did before it stopped. Each server must have its own copy of the data.
func (c *storedCluster) awaitStoredResponses() {
	c.t.Helper()
	for _, s := range c.servers {
		harness.Await(c.t, "the data of "+s.Name, func() error { return c.stored.Agents[0].Responses.compare(s, "stale") })
	}
	for _, old := range c.stored.Agents[1:] {
		a, err := c.Agent(old.Name)
		harness.Must(c.t, err)
		if a != c.absent {
			harness.Await(c.t, "the data of "+a.Name, func() error { return old.Responses.compare(a, "") })
		}
	}
}

// startShutOut starts the evicted and the revoked agents, and checks that the cluster refuses them. The evicted ones keep trying.
func (c *storedCluster) startShutOut() {
	c.t.Helper()
	shutOut := slices.Concat(c.evicted, c.revoked)
	for _, a := range shutOut {
		harness.Must(c.t, a.Launch())
	}
	for _, a := range shutOut {
		refusal := "certificate has been revoked|the peer refused our certificate"
		if a.Server { // without a trust statement, it does not ask: it refuses the new CA
			refusal += "|not signed by our CA"
		}
		harness.WantLog(c.t, a, 0, refusal)
	}
	c.wantEvictedOutside()
	for _, a := range c.revoked {
		a.Kill()
	}
}

func (c *storedCluster) wantEvictedOutside() {
	c.t.Helper()
	members, err := c.servers[0].Members(false)
	harness.Must(c.t, err)
	for _, a := range c.evicted {
		if members[a.Name] == "alive" {
			c.t.Errorf("the evicted agent %s is a member again", a.Name)
		}
	}
}

func (c *storedCluster) restore(server *harness.Agent) {
	c.t.Helper()
	snapshot, err := os.ReadFile(filepath.Join(c.dir, snapshotFile))
	harness.Must(c.t, err)
	harness.Await(c.t, "the restore", func() error { _, err := server.Do(http.MethodPut, "/v1/snapshot?acl", snapshot); return err })
}

func (c *storedCluster) restoreIntoNewCluster() {
	fresh := harness.NewChecked(c.t)
	defer fresh.Close()
	fresh.Token(c.stored.Token)
	s := fresh.AddServer("fresh")
	s.Set(harness.Keys{"bootstrap_expect": 1})
	if c.stored.Token != "" {
		s.Set(harness.Keys{"acl": harness.Keys{"enabled": true, "tokens": harness.Keys{"initial_management": c.stored.Token}}})
	}
	c.clocks.Set(s, c.offset)
	harness.Must(c.t, s.Start())
	c.restore(s)
	harness.Await(c.t, "the data of the snapshot", func() error { return c.stored.Agents[0].Responses.compare(s, "") })
}

// stopAbsent stops the last client as soon as it has a row and a trust statement, unless the archive has given it both.
func (c *storedCluster) stopAbsent() {
	if c.absent != nil {
		return
	}
	c.absent = c.clients[len(c.clients)-1]
	harness.WantLog(c.t, c.absent, 0, "the cluster has recorded the key of this agent")
	awaitTrust(c.t, c.Cluster, "all servers", func(s storedTrust) bool { return s.servers == len(c.servers) })
	c.absent.Kill()
}

func (c *storedCluster) restoreIntoSameCluster() {
	_, err := c.servers[0].Do(http.MethodDelete, "/v1/kv/?recurse", nil)
	harness.Must(c.t, err)
	c.restore(c.servers[0])
	c.awaitStoredResponses()
	awaitSameEncryption(c.t, c.Cluster, fingerprints{})
}

func (c *storedCluster) joinWithStoredToken() {
	a := c.AddClient("newcomer")
	a.IP = strings.TrimSuffix(c.servers[0].IP, "1") + "100"
	c.clocks.Set(a, c.offset)
	harness.Must(c.t, a.Start("-join-token="+c.stored.JoinToken))
	awaitSameEncryption(c.t, c.Cluster, fingerprints{})
}

// evictWhileClientIsDown evicts a server, which replaces the CA and the gossip key. The absent client then catches up by means of its row
// in the roster, although the evicted agents run. No agent goes back to an earlier trust statement.
func (c *storedCluster) evictWhileClientIsDown() {
	t, first, stolen := c.t, c.servers[0], c.servers[len(c.servers)-1]
	before := map[*harness.Agent]storedTrust{}
	for _, a := range append(c.Running(), c.absent) {
		trust, err := storedTrustOf(a)
		harness.Must(t, err)
		before[a] = trust
	}

	harness.MakeLeader(t, first)
	if len(c.revoked) > 0 { // they can get no certificate from a new CA
		evict(t, first, c.stored.Token, stolen, "-force")
	} else {
		evict(t, first, c.stored.Token, stolen)
	}
	stolen.Kill()
	harness.Must(t, c.absent.Start())
	awaitSameEncryption(t, c.Cluster, c.stored.Trust)
	c.wantEvictedOutside()
	for _, a := range c.Running() {
		if trust, err := storedTrustOf(a); err != nil || trust.number <= before[a].number {
			t.Errorf("%s has gone from statement %d to %d (error: %v)", a.Name, before[a].number, trust.number, err)
		}
	}
}

// storedTrust describes the statement in an agent's statements.json.
type storedTrust struct {
	number  uint64
	servers int
}

func storedTrustOf(a *harness.Agent) (storedTrust, error) {
	var file struct{ Current string }
	var statement struct {
		Number  uint64
		Servers []any
	}
	text, err := os.ReadFile(filepath.Join(a.DataDir(), "authority", "statements.json"))
	err = errors.Join(err, json.Unmarshal(text, &file))
	err = errors.Join(err, json.Unmarshal([]byte(file.Current), &statement))
	return storedTrust{statement.Number, len(statement.Servers)}, err
}

// awaitTrust waits until the stored trust of each running client meets a condition.
func awaitTrust(t *testing.T, c *harness.Cluster, what string, ok func(storedTrust) bool) {
	t.Helper()
	harness.Await(t, "the clients to store "+what, func() error {
		for _, a := range c.Running() {
			if trust, err := storedTrustOf(a); !a.Server && (err != nil || !ok(trust)) {
				return fmt.Errorf("%s has %+v (error: %v)", a.Name, trust, err)
			}
		}
		return nil
	})
}

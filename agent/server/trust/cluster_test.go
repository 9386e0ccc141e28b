package trust_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// This file has a cluster with a roster, and the stand-ins for its agents.

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantError checks that the text of err contains want. With "", err must be nil.
func wantError(t testing.TB, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("the error is %v, want %q", err, want)
	}
}

// background runs a task until the test ends, or until stop is called. stop waits for the task.
func background(t testing.TB, task func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { task(ctx) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// repeat calls step again and again in the background.
func repeat(t testing.TB, step func()) (stop func()) {
	return background(t, func(ctx context.Context) {
		for sleep.For(ctx, 10*time.Millisecond) { // real time: the pace of the background task
			step()
		}
	})
}

// startStandIn runs a server that has only one method.
func startStandIn(t testing.TB, conf *tlsutil.Configurator, method string, reply func() any) rpcclient.Target {
	t.Helper()
	handle := func(_ context.Context, c *rpcserver.Call) error { return c.Reply(reply()) }
	server, err := rpcserver.New(rpcserver.Config{TLS: conf, Table: rpcserver.Table{method: {Access: wire.AllowServer, Handle: handle}}})
	must(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	background(t, func(ctx context.Context) { _ = server.Serve(ctx, ln) })
	return rpcclient.Target{Addr: ln.Addr().String(), Datacenter: "dc1", Name: "stand-in"}
}

// followKeyChange does the present phase of a change of the gossip key, and confirms it for all members that a server sees. The
// members that get no new key disappear from its gossip.
func followKeyChange(t testing.TB, n *servertest.Node, lan *gossip.Pool) {
	_, plan := n.Raft.FSM.State().SecurePlan(nil)
	if plan == nil || plan.Keys.Phase == wire.KeysSettled {
		return
	}
	change := plan.Keys
	key, err := n.Trust.Keys.FetchKey(t.Context(), change.Key)
	if err != nil { // the key is lost with an earlier leader
		return
	}
	phases := map[wire.KeyPhase]func([]byte) error{wire.KeysInstall: lan.InstallKey, wire.KeysUse: lan.UseKey, wire.KeysRemove: lan.OnlyKey}
	wantError(t, phases[change.Phase](key), "")
	n.Raft.See(slices.DeleteFunc(n.Raft.Members(), func(m serf.Member) bool { return change.Lacks("dc1", m.Name) })...)
	for _, m := range n.Raft.Members() {
		n.Trust.Plan.Reports.Record(wire.SecureConfirmation{Node: m.Name, Key: change.Key, Keys: change.Phase}, nil, 0)
	}
}

func (a *authorityCluster) state() *state.Store { return a.leader.Raft.FSM.State() }

func (a *authorityCluster) activeCA() *wire.CARoot { return certificates.ActiveRoot(a.state(), nil) }

func (a *authorityCluster) note(change state.MetadataChange) {
	a.t.Helper()
	_, err := a.leader.Raft.ApplyEntry(a.t.Context(), fsm.MetadataEntry(change))
	must(a.t, err)
}

// closeRoster writes an eviction of the server "stolen", which is replacing the first CA.
func (a *authorityCluster) closeRoster() {
	a.t.Helper()
	_, err := a.leader.Raft.Apply(a.t.Context(), fsm.Revocation, &wire.Revocation{Node: "stolen", Server: true, Time: time.Now(), Until: time.Now().Add(time.Hour)})
	must(a.t, err)
	a.note(state.EvictionsChange([]wire.Eviction{{
		Node: "stolen", Names: []string{"stolen"}, Revoked: true, HadCAKey: true, StolenCAs: []string{certificates.Fingerprint(a.root)},
	}}))
}

// beginEviction runs the command in the background, and returns when the goal is written. The channel gets the command's error.
func (a *authorityCluster) beginEviction(node string) <-chan error {
	a.t.Helper()
	done := make(chan error, 1)
	background(a.t, func(ctx context.Context) {
		_, err := evictAt(ctx, a.leader, node, false)
		done <- err
	})
	expect.Eventually(a.t, "the eviction is open", func() bool { return len(a.state().Evictions(nil)) > 0 })
	return done
}

// machine is the holder of an identity key and a certificate.
type machine struct {
	newcomer
	cert string
}

func (m machine) tlsConfig(cas string) tlsutil.Config {
	return tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
		CAPEM: []byte(cas), CertPEM: []byte(m.cert), KeyPEM: m.key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}}
}

// rosterServer is a server of a rosterCluster.
type rosterServer struct {
	*servertest.Node
	machine   // with its first certificate
	authority *authority.Authority
	cas       string // the cluster's CAs at its last renewal
}

// rosterCluster has the servers a, b and c, of which a leads. Each has a row, the key of the CA, and no CA in its configuration. They
// share one gossip keyring. The leader's duties do not run by themselves.
type rosterCluster struct {
	*authorityCluster
	servers      []*rosterServer
	firstCA      *authority.Authority // keeps the key of the first CA, as a thief does
	fetchesCAKey bool                 // the test runs FetchCAKey, so renewServers must not copy the key
	renewing     sync.Mutex           // held by renewServers
}

// startRoster starts a rosterCluster. o.Members and o.Agents are in addition to the servers.
func startRoster(t *testing.T, o servertest.Options) *rosterCluster {
	t.Helper()
	c := &rosterCluster{firstCA: authority.New("", "")}
	root, err := c.firstCA.LoadOrCreate()
	must(t, err)
	key, err := c.firstCA.Export(root.ID)
	must(t, err)
	c.authorityCluster = &authorityCluster{
		t: t, c: &servertest.Cluster{}, root: root, ca: &tlsutil.Pair{Cert: []byte(root.RootCert), Key: key}, log: &expect.Log{}, lan: openPool(t, gossip.LAN),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the servers:\n%s", c.log.Tail(20))
		}
	})
	otherAgents := o.Agents
	o.LAN = c.lan
	if o.ManualCAs == nil {
		o.ManualCAs = func() []byte { return nil }
	}
	o.Agents = func() []wire.EncryptionRow {
		if otherAgents == nil {
			return c.serverReports()
		}
		return append(c.serverReports(), otherAgents()...)
	}
	var nodes []*servertest.Node
	for _, name := range []string{"a", "b", "c"} {
		s := &rosterServer{machine: c.forge(name, tlsutil.RoleServer), authority: authority.New("", ""), cas: root.RootCert}
		must(t, s.authority.Adopt(root.ID, key))
		o.Stanza, o.Authority = s.tlsConfig(s.cas).InternalRPC, s.authority
		o.Log = hclog.New(&hclog.LoggerOptions{Name: name, Level: hclog.Debug, Output: c.log})
		s.Node = servertest.StartNode(t, c.c, name, o)
		s.Raft.Operators.AfterRemove = func(id string) {
			servertest.ShareRaft(slices.DeleteFunc(slices.Clone(nodes), func(n *servertest.Node) bool { return n.Raft.ID == id })...)
		}
		c.servers, nodes = append(c.servers, s), append(nodes, s.Node)
		m := strict(servertest.ServerMember(name, name, s.Target.Addr))
		m.Tags["use_tls"] = "1"
		o.Members = append(o.Members, m)
	}
	c.leader, c.follower = nodes[0], nodes[1]
	servertest.ShareRaft(nodes...)
	c.c.Lead(c.leader.Raft)
	c.follower.Router.SetServers("dc1", []rpcclient.Target{c.leader.Target})
	_, err = c.leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}})
	must(t, err)
	for _, n := range nodes {
		n.Raft.See(o.Members...)
		must(t, n.Trust.Certificates.EnlistSelf(t.Context(), &wire.EnlistRequest{Node: n.Raft.ID}))
	}
	return c
}

// forge returns a machine without a row, whose certificate is exactly like one that the cluster issues from its first CA.
func (c *rosterCluster) forge(node string, role tlsutil.Role) machine {
	c.t.Helper()
	n := newNewcomer(c.t)
	pub, err := tlsutil.RequestedKey(n.request)
	must(c.t, err)
	cert, err := c.firstCA.Issue(c.root, pub, authority.Member{Role: role, Datacenter: "dc1", Domain: "consul", Node: node, Since: time.Now()}, time.Hour)
	must(c.t, err)
	return machine{n, string(cert)}
}

// pool returns connections with the certificate of a machine.
func (c *rosterCluster) pool(m machine) *rpcclient.Pool {
	c.t.Helper()
	conf, err := tlsutil.New(m.tlsConfig(c.root.RootCert+c.activeCA().RootCert), nil)
	must(c.t, err)
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
	c.t.Cleanup(func() { pool.Close() })
	return pool
}

func (c *rosterCluster) unrevokedServers() []*rosterServer {
	return slices.DeleteFunc(slices.Clone(c.servers), func(s *rosterServer) bool { return c.state().Revocation(s.Raft.ID) != nil })
}

// renewServers lets the servers that are not revoked follow the cluster's CAs.
func (c *rosterCluster) renewServers() {
	c.renewing.Lock()
	defer c.renewing.Unlock()
	for _, s := range c.unrevokedServers() {
		if cas := s.Trust.Plan.LocalCAs(); cas != s.cas && c.renewServer(s) == nil {
			s.cas = cas
		}
	}
}

// serverReports renews the servers, and returns their reports.
func (c *rosterCluster) serverReports() (reports []wire.EncryptionRow) {
	c.renewServers()
	for _, s := range c.unrevokedServers() {
		trust := s.TLS.Trust()
		reports = append(reports, wire.EncryptionRow{
			Node: s.Raft.ID, ID: s.Raft.ID, Server: true, Status: serf.StatusAlive.String(), CertIssued: true, CA: trust.Signer, Trusts: trust.CAs,
			Report: &wire.EncryptionReport{CAKey: s.Trust.Certificates.MakeSignerCurrent()},
		})
	}
	return reports
}

func (c *rosterCluster) renewServer(s *rosterServer) error {
	id := c.activeCA().ID
	for _, other := range c.servers {
		if key, err := other.authority.Export(id); err == nil && !c.fetchesCAKey && s.authority.MakeCurrent(id) != nil {
			wantError(c.t, s.authority.Adopt(id, key), "")
		}
	}
	m, err := s.Trust.Certificates.RenewSelf(s.TLS.Chain(), s.request)
	if err != nil {
		return err
	}
	return s.TLS.Update(machine{s.newcomer, m.Certificate}.tlsConfig(m.Roots))
}

// runAgents lets all agents follow the CAs and the gossip key until the test ends, or until stop is called.
func (c *rosterCluster) runAgents() (stop func()) {
	return repeat(c.t, func() {
		c.renewServers()
		for _, s := range c.servers {
			if s.Raft.IsLeader() {
				followKeyChange(c.t, s.Node, c.lan)
			}
		}
	})
}

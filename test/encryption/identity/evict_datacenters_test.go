package identity

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"lictor/agent/httpapi/trust"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/load"
	"lictor/tlsutil"
)

// Two datacenters have become strict with lictor secure. Machines of the first one are evicted, and hide in
// gossip before that. Servers of the second one must not trust them either, and both change the gossip key.
func TestEvictInTwoDatacenters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	var servers []*harness.Agent // of dc1
	for n := range 3 {
		s := c.AddServer(fmt.Sprint("s", n+1))
		s.Set(harness.Keys{
			"bootstrap_expect": 3,
			"gossip_lan":       harness.QuickProbes["gossip_lan"],
		})
		s.Set(harness.LongLease)
		servers = append(servers, s)
	}
	s1, s2, s3 := servers[0], servers[1], servers[2]
	far := c.AddServer("far")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{s1.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	harness.Await(t, "the datacenters to know each other", func() error {
		for _, a := range []*harness.Agent{s1, s2, s3, far} {
			if m, err := a.Members(true); err != nil || len(m) != 4 {
				return fmt.Errorf("%s sees %v, %v", a.Name, m, err)
			}
		}
		return harness.ReachesLeader(far)
	})
	harness.Await(t, "lictor secure to begin", func() error { // a new leader makes the CA first
		_, err := s1.Do("PUT", "/v1/operator/secure", []byte(`{"Target":"strict"}`))
		return err
	})
	harness.Await(t, "both datacenters to be strict", func() error {
		var s trust.SecureStatus
		if err := s1.GetJSON("/v1/operator/secure", &s); err != nil {
			return err
		}
		if len(s.Datacenters) != 2 || slices.ContainsFunc(s.Datacenters, func(dc wire.SecureSummary) bool { return !dc.Done || dc.Step != "strict" }) {
			return fmt.Errorf("%+v", s.Datacenters)
		}
		return nil
	})
	harness.MakeLeader(t, s1) // it makes the new CAs, and the others get the key of each only some time later
	used := wanKeys(t, s1)
	evict := func(args ...string) (harness.Result, error) {
		return c.CLI(c.Dir, append([]string{"evict", "-yes", "-http-addr=" + s1.Addr(harness.HTTPPort)}, args...)...)
	}

	t.Run("a new gossip key for both", func(t *testing.T) {
		programs := load.StartWith(t, load.Options{Datacenter: "dc1"}, s2, far)
		r, err := c.OK(c.Dir, "keyring", "-rotate", "-http-addr="+s1.Addr(harness.HTTPPort))
		harness.Must(t, err)
		t.Log(r.Stdout)
		used = append(used, oneWANKey(t, used, s1, s2, s3, far))
		programs.Stop()
	})

	// The thief has taken the place of s3 in gossip, and says there that he is a client. Raft does not know then
	// which of its servers is s3.
	t.Run("a server that says it is a client", func(t *testing.T) {
		th := steal(t, c, s3, "")
		stolen := th.mint(tlsutil.RoleServer, "s3")
		for _, a := range []*harness.Agent{s1, far} {
			if err := th.callWith(stolen, a); err != nil {
				t.Errorf("before the eviction, %s refuses the certificate of s3: %v", a.Name, err)
			}
		}
		s3.Kill()
		pool, err := gossip.Open(t.Context(), gossip.Config{
			Kind: gossip.LAN, Node: "s3", NodeID: "11111111-2222-3333-4444-000000000003", Datacenter: "dc1",
			Tags:    map[string]string{"role": "node", "dc": "dc1", "vsn": "2", "build": "1.0.0:x"},
			Bind:    netip.MustParseAddrPort(s3.IP + ":" + harness.LANPort),
			Keyring: gossip.KeyringConfig{Key: th.keys[0], VerifyIncoming: true, VerifyOutgoing: true},
		})
		harness.Must(t, err)
		defer pool.Shutdown()
		harness.Await(t, "s3 to be a client in gossip", func() error {
			if n, failed := pool.Join(t.Context(), []string{s1.IP, s2.IP}); n != 2 {
				return fmt.Errorf("%v", failed)
			}
			for _, a := range []*harness.Agent{s1, s2} {
				list, err := a.MemberList(false)
				if err != nil || !slices.ContainsFunc(list, func(m harness.Member) bool { return m.Name == "s3" && m.Tags["role"] == "node" }) {
					return fmt.Errorf("%s sees %+v, %v", a.Name, list, err)
				}
			}
			return nil
		})
		programs := load.StartWith(t, load.Options{Datacenter: "dc1"}, s2, far)
		r, err := evict("s3")
		harness.Must(t, err)
		t.Logf("exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
		harness.WantMatch(t, "the answer", r.Stdout, "The cluster has a new CA. No agent accepts the old one.")
		var conf struct {
			Servers []struct{ Node, Address string }
		}
		harness.Must(t, s1.GetJSON("/v1/operator/raft/configuration", &conf))
		if len(conf.Servers) != 2 {
			t.Errorf("the servers in Raft are %+v", conf.Servers)
		}
		th.refused(th.member, far, s1, s2)
		th.refused(th.mint(tlsutil.RoleServer, "s1"), far, s1, s2) // he has the key of the CA
		used = append(used, oneWANKey(t, used, s1, s2, far))
		programs.Stop()
	})

	t.Run("a server that has left", func(t *testing.T) {
		th := steal(t, c, s2, "")
		r, err := s2.CLI(c.Dir, "leave")
		harness.Must(t, err)
		if r.Code != 0 {
			t.Fatal(r.Stderr)
		}
		_, err = s2.Wait()
		harness.Must(t, err)
		harness.Await(t, "s2 to have left", func() error {
			m, err := s1.Members(false)
			if err != nil || m["s2"] != "left" {
				return fmt.Errorf("%v, %v", m, err)
			}
			return harness.ReachesLeader(s1)
		})
		r, err = evict("s2")
		harness.Must(t, err)
		t.Logf("exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
		harness.WantMatch(t, "the answer", r.Stdout, "The cluster has a new CA. No agent accepts the old one.")
		th.refused(th.member, far, s1)
		used = append(used, oneWANKey(t, used, s1, far))
	})
}

// callWith calls an agent with a certificate. The caller trusts whatever CA the agent has now, so an error means
// that the agent refuses him.
func (th *thief) callWith(cert []byte, a *harness.Agent) error {
	th.t.Helper()
	roots, err := os.ReadFile(filepath.Join(a.DataDir(), "authority", "roots.pem"))
	harness.Must(th.t, err)
	roots = append(roots, th.read("authority", "roots.pem")...)
	conf, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{CAPEM: roots, CertPEM: cert, KeyPEM: cert, VerifyOutgoing: true}, Datacenter: "dc1", Domain: "consul",
	}, nil)
	harness.Must(th.t, err)
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
	defer pool.Close()
	return harness.CallServer(th.t, pool, rpcclient.Target{Addr: a.Addr(harness.RPCPort), Datacenter: a.Datacenter, Name: a.Name}, "Status.Ping",
		&wire.Empty{}, nil)
}

// refused checks that agents do not accept a certificate that the thief has.
func (th *thief) refused(cert []byte, agents ...*harness.Agent) {
	th.t.Helper()
	for _, a := range agents {
		if err := th.callWith(cert, a); err == nil {
			th.t.Errorf("%s still accepts a certificate of %s", a.Name, th.from.Name)
		}
	}
}

// wanKeys returns the gossip keys that a server has for other datacenters.
func wanKeys(t testing.TB, a *harness.Agent) (ring []string) {
	t.Helper()
	text, err := a.Keyring("remote")
	harness.Must(t, err)
	harness.Must(t, json.Unmarshal([]byte(text), &ring))
	return ring
}

// oneWANKey checks that servers have the same single key for other datacenters, which is none of used. It
// returns the key. The command that changes the key ends only when all have it.
func oneWANKey(t testing.TB, used []string, servers ...*harness.Agent) string {
	t.Helper()
	first := wanKeys(t, servers[0])
	for _, s := range servers {
		if ring := wanKeys(t, s); len(ring) != 1 || ring[0] != first[0] || slices.Contains(used, ring[0]) {
			t.Errorf("%s has %d WAN keys; the first one is that of %s: %t; it is an old one: %t", s.Name, len(ring), servers[0].Name, ring[0] == first[0], slices.Contains(used, ring[0]))
		}
	}
	return first[0]
}

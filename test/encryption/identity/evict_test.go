package identity

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/gossip"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/load"
	"lictor/tlsutil"
)

// thief has a copy of all files of an agent, and the join token that the agent has used.
type thief struct {
	t      *testing.T
	c      *harness.Cluster
	from   *harness.Agent
	dir    string // the copy of its data directory
	token  string
	member []byte // its certificate with the key, in PEM
	keys   [][]byte
	gossip *gossip.Pool // a member with the first of the keys, which has joined nobody
	held   []net.Conn   // opened before the eviction
	loot   [][]byte     // certificates with their keys, which it has got while it was evicted
}

func steal(t *testing.T, c *harness.Cluster, from *harness.Agent, token string) *thief {
	t.Helper()
	th := &thief{t: t, c: c, from: from, dir: filepath.Join(t.TempDir(), "data"), token: token}
	copyFiles(t, th.dir, from.DataDir())
	th.member = th.read("authority", "member.pem")
	var ring []string
	harness.Must(t, json.Unmarshal(th.read("serf", "local.keyring"), &ring))
	for _, text := range ring {
		key, err := base64.StdEncoding.DecodeString(text)
		harness.Must(t, err)
		th.keys = append(th.keys, key)
	}
	th.gossip = th.ghost("ghost", 100, th.keys[0])
	return th
}

// copyFiles copies a folder with secrets.
func copyFiles(t testing.TB, to, from string) {
	t.Helper()
	harness.WalkLive(t, from, func(path string, d fs.DirEntry) error {
		copied := filepath.Join(to, strings.TrimPrefix(path, from))
		if d.IsDir() {
			return os.MkdirAll(copied, 0o700)
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(copied, content, 0o600)
	})
}

// ghost starts a member with a gossip key, and nothing else, at the nth address of the cluster.
func (th *thief) ghost(name string, n int, key []byte) *gossip.Pool {
	th.t.Helper()
	pool, err := gossip.Open(context.Background(), gossip.Config{
		Kind: gossip.LAN, Node: name, NodeID: fmt.Sprintf("11111111-2222-3333-4444-%012d", n), Datacenter: "dc1",
		Tags:    map[string]string{"role": "node", "dc": "dc1", "vsn": "2", "build": "1.0.0:x"},
		Bind:    netip.MustParseAddrPort(th.c.IP(n) + ":" + harness.LANPort),
		Keyring: gossip.KeyringConfig{Key: key, VerifyIncoming: true, VerifyOutgoing: true},
	})
	harness.Must(th.t, err)
	th.t.Cleanup(func() { pool.Shutdown() })
	return pool
}

func (th *thief) read(path ...string) []byte {
	th.t.Helper()
	b, err := os.ReadFile(filepath.Join(append([]string{th.dir}, path...)...))
	harness.Must(th.t, err)
	return b
}

// pool returns a pool of RPC connections with a certificate, which has its key behind it.
func (th *thief) pool(cert []byte) *rpcclient.Pool {
	th.t.Helper()
	conf, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{CAPEM: th.read("authority", "roots.pem"), CertPEM: cert, KeyPEM: cert, VerifyOutgoing: true},
		Datacenter:  "dc1", Domain: "consul",
	}, nil)
	harness.Must(th.t, err)
	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
	th.t.Cleanup(func() { pool.Close() })
	return pool
}

// hold opens connections that must end with the eviction: to the RPC ports of servers, and to the
// HTTPS ports of others.
func (th *thief) hold(agents ...*harness.Agent) {
	th.t.Helper()
	ctx, cancel := context.WithTimeout(th.t.Context(), harness.Patience)
	defer cancel()
	pool := th.pool(th.member)
	own, err := tls.X509KeyPair(th.member, th.member)
	harness.Must(th.t, err)
	for _, a := range agents {
		var conn net.Conn
		if a.Server {
			conn, err = pool.Dial(ctx, harness.RPCTarget(a), rpc.ByteRPC)
		} else {
			conn, err = (&tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{own}}}).DialContext(ctx, "tcp", a.Addr(harness.HTTPSPort))
		}
		harness.Must(th.t, err)
		th.t.Cleanup(func() { conn.Close() })
		th.held = append(th.held, conn)
	}
}

// newKey asks a server for the gossip key with a fingerprint, as an agent does while the key changes.
func (th *thief) newKey(s *harness.Agent, cert []byte, fingerprint string) ([]byte, error) {
	req, reply := &wire.GossipKeyRequest{Key: fingerprint}, &wire.GossipKeyReply{}
	req.Proof = th.gossip.Prove(req.Claim())
	err := harness.CallServer(th.t, th.pool(cert), harness.RPCTarget(s), "Secure.GossipKey", req, reply)
	return reply.Key, err
}

// hasNothing checks that nothing of what the thief has is of any use. The others are the agents that
// stay.
func (th *thief) hasNothing(others []*harness.Agent) {
	t, c := th.t, th.c
	t.Helper()
	for _, conn := range th.held {
		conn.SetReadDeadline(time.Now().Add(harness.Patience))
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the connection to %s is still open: %v", conn.RemoteAddr(), err)
		}
	}
	ring, err := others[0].Keyring("local")
	harness.Must(t, err)
	var now []string
	harness.Must(t, json.Unmarshal([]byte(ring), &now))
	for _, key := range th.keys {
		if slices.Contains(now, base64.StdEncoding.EncodeToString(key)) {
			t.Error("the cluster still uses a key of the thief")
		}
	}
	newKey, err := base64.StdEncoding.DecodeString(now[0])
	harness.Must(t, err)
	for _, a := range others {
		if !a.Server {
			continue
		}
		if err := harness.CallServer(t, th.pool(th.member), harness.RPCTarget(a), "KVS.Get", &wire.KeyRequest{Datacenter: "dc1", Key: "x"},
			nil); err == nil {
			t.Errorf("%s answers the thief", a.Name)
		}
		if key, err := th.newKey(a, th.member, gossip.Fingerprint(newKey)); err == nil {
			t.Errorf("%s gives the thief the new gossip key: %x", a.Name, key)
		}
		if err := renewStolen(t, a, th.member); err == nil {
			t.Errorf("%s renews the thief's certificate", a.Name)
		}
	}

	// The whole agent, at another address.
	copied := c.AddClient(th.from.Name + "-copy")
	copied.Server = th.from.Server
	harness.ShortenRPCHold(copied)
	copyFiles(t, copied.DataDir(), th.dir)
	harness.Must(t, copied.Start("-node="+th.from.Name))
	harness.WantLog(t, copied, 0, "the peer uses another gossip key than this agent")
	cannotWrite(t, copied)
	copied.Kill()
	// A new agent with the old token.
	joins := c.AddClient(th.from.Name + "-again")
	joins.Server = th.from.Server
	harness.Must(t, joins.Launch("-join-token="+th.token))
	harness.WantLog(t, joins, 0, "token has been revoked|belongs to another cluster")
	joins.Kill()
	// The key alone.
	for _, a := range others {
		if n, _ := th.gossip.Join(t.Context(), []string{a.IP}); n > 0 {
			t.Errorf("somebody with the old gossip key joins at %s", a.Name)
		}
	}
	for _, a := range others {
		members, err := a.Members(false)
		harness.Must(t, err)
		for name, status := range members {
			if status != "left" && !slices.ContainsFunc(others, func(a *harness.Agent) bool { return a.Name == name }) {
				t.Errorf("%s sees %v", a.Name, members)
			}
		}
	}
}

// cannotWrite checks that an agent that runs cannot write a key.
func cannotWrite(t *testing.T, a *harness.Agent) {
	t.Helper()
	_, err := a.Do("PUT", "/v1/kv/thief", nil)
	if _, ok := errors.AsType[*harness.StatusError](err); !ok {
		t.Errorf("%s writes a key: %v, want an error of its API", a.Name, err)
	}
}

// awaitCAKey waits until a server has the private key of the CA. A server that joins asks the others for it in the background.
func awaitCAKey(t *testing.T, s *harness.Agent) {
	t.Helper()
	harness.Await(t, s.Name+" to have the key of the CA", func() error {
		_, err := os.Stat(filepath.Join(s.DataDir(), "authority", "ca-key.pem"))
		return err
	})
}

// evictOne starts servers and clients that have joined with tokens. It evicts the last one of them,
// while all others are in use, with a command on the first one. See thief for what that must achieve.
func evictOne(t *testing.T, servers, clients int, before func(*harness.Agent), during func(*thief) (stop func())) (*thief, []*harness.Agent) {
	c := harness.NewChecked(t)
	s1 := c.AddServer("s1")
	s1.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "200ms"}})
	harness.UseDefaultTimers(s1)
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	var token string
	join := func(a *harness.Agent, args ...string) {
		if willBeStolen := len(c.Agents()) == servers+clients; willBeStolen {
			harness.ShortenRPCHold(a)
		} else {
			harness.UseDefaultTimers(a)
		}
		token = harness.JoinToken(t, c, s1, args...)
		harness.Must(t, a.Start("-join-token="+token))
	}
	for i := range clients {
		a := c.AddClient(fmt.Sprint("c", i+1))
		a.Set(harness.Keys{"ports": harness.Keys{"https": 8501}, "tls": harness.Keys{"https": harness.Keys{"verify_incoming": true}}})
		join(a)
	}
	for i := range servers - 1 {
		join(c.AddServer(fmt.Sprint("s", i+2)), "-server")
	}
	agents := c.Agents()
	stolen := agents[len(agents)-1]
	others := agents[:len(agents)-1]
	harness.Must(t, c.WaitMembers())
	for _, a := range agents {
		if a.Server {
			awaitCAKey(t, a)
		}
	}
	if before != nil {
		before(stolen)
	}
	th := steal(t, c, stolen, token)
	th.hold(others...)
	programs, stopThief := load.Start(t, others...), func() {}
	if during != nil {
		stopThief = sync.OnceFunc(during(th))
		defer stopThief()
	}
	begin := time.Now()
	r, err := c.OK(c.Dir, "evict", "-yes", "-http-addr="+s1.Addr(harness.HTTPPort), stolen.Name)
	harness.Must(t, err)
	t.Logf("after %s:\n%s", time.Since(begin).Round(time.Millisecond), r.Stdout)
	namesStolen := regexp.MustCompile(`\b` + stolen.Name + `\b`)
	harness.Await(t, "the proof that the others are strict", func() error { // on a busy machine, one of them may answer too late
		r, err := s1.CLI(c.Dir, "encryption", "verify")
		if err != nil || r.Code == 0 {
			return err
		}
		if namesStolen.MatchString(r.Stdout) {
			t.Fatalf("the machine still counts:\n%s", r.Stdout)
		}
		return errors.New(r.Stdout + r.Stderr)
	})
	stopThief()
	programs.Stop() // what follows starts more agents, and a busy leader may lose its followers
	cannotWrite(t, stolen)
	if ring, err := stolen.Keyring("local"); err != nil || len(strings.Split(ring, ",")) != len(th.keys) {
		t.Errorf("the machine has other keys now: %d characters, %v", len(ring), err)
	}
	stolen.Kill()
	th.hasNothing(others)
	return th, others
}

// A client agent was stolen, with all its files.
func TestEvictClient(t *testing.T) {
	t.Parallel()
	th, others := evictOne(t, 1, 3, nil, nil)
	t.Run("gossip", func(t *testing.T) { th.readsNothing(t, others) })

	// Somebody with the gossip key has invented a member. It never gets a new key, so the operator must decide.
	t.Run("an invented member", func(t *testing.T) {
		harness.Must(t, th.gossip.Shutdown())
		s1, next := others[0], others[len(others)-1]
		used, err := gossipRing(s1)
		harness.Must(t, err)
		th := steal(t, th.c, next, "")
		if n, failed := th.gossip.Join(t.Context(), []string{s1.IP}); n != 1 {
			t.Fatal(failed)
		}
		evict := func(args ...string) harness.Result {
			r, err := th.c.CLI(th.c.Dir, append([]string{"evict", "-yes", "-http-addr=" + s1.Addr(harness.HTTPPort)}, args...)...)
			harness.Must(t, err)
			return r
		}
		r := evict(next.Name)
		if r.Code == 0 {
			t.Errorf("nobody waits for the invented member: %s", r.Stdout)
		}
		harness.WantMatch(t, "the error", strings.Join(strings.Fields(r.Stderr), " "),
			"ghost runs Consul.* If you do not know that agent, or can do without it, run this command with -force")
		r = evict("-force", next.Name)
		t.Logf("exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
		harness.WantMatch(t, "the answer", r.Stdout, "other agents?( that responded)? uses? only the new gossip key")
		oneNewKey(t, others[:len(others)-1], used)
		th.refused(th.member, s1)
	})
}

// The leader was stolen, with the private key of the CA. While it is evicted, the thief makes certificates
// with that key, and tries to exchange them for new ones.
func TestEvictLeader(t *testing.T) {
	t.Parallel()
	th, others := evictOne(t, 3, 1, func(stolen *harness.Agent) {
		harness.Await(t, "all servers to be voters", func() error {
			var conf struct{ Servers []struct{ Voter bool } }
			err := stolen.GetJSON("/v1/operator/raft/configuration", &conf)
			if err == nil && (len(conf.Servers) != 3 || slices.ContainsFunc(conf.Servers, func(s struct{ Voter bool }) bool { return !s.Voter })) {
				err = fmt.Errorf("%+v", conf)
			}
			return err
		})
		harness.MakeLeader(t, stolen)
	}, (*thief).exchange)
	for _, cert := range th.loot {
		for _, a := range others {
			if err := harness.CallServer(t, th.pool(cert), harness.RPCTarget(a), "Status.Ping", &wire.Empty{}, nil); a.Server && err == nil {
				t.Errorf("%s accepts a certificate that the thief has got while the CA changed", a.Name)
			}
		}
	}
	for _, kind := range []tlsutil.Role{tlsutil.RoleServer, tlsutil.RoleClient, tlsutil.RoleCLI} {
		name := others[0].Name
		if kind == tlsutil.RoleCLI { // it has none
			name = ""
		}
		cert := th.mint(kind, name)
		for _, a := range others {
			if !a.Server {
				continue
			}
			if err := harness.CallServer(t, th.pool(cert), harness.RPCTarget(a), "Status.Ping", &wire.Empty{}, nil); err == nil {
				t.Errorf("%s accepts a certificate of a %s from the old CA", a.Name, kind)
			}
			if err := renewStolen(t, a, cert); err == nil {
				t.Errorf("%s renews a certificate of a %s from the old CA", a.Name, kind)
			}
		}
	}

	// The server that has changed the CA is lost. The other one can issue certificates, too: without a leader, only to servers.
	s1, s2 := others[0], others[2]
	member, err := os.ReadFile(filepath.Join(s1.DataDir(), "authority", "member.pem"))
	harness.Must(t, err)
	s1.Kill()
	harness.Await(t, s2.Name+" to renew a certificate", func() error { return renewStolen(t, s2, member) })
}

// exchange tries to get a certificate from the new CA, or its key, in exchange for certificates from the
// old one, until stop is called. It keeps what it gets.
func (th *thief) exchange() (stop func()) {
	var servers []*harness.Agent
	for _, a := range th.c.Agents() {
		if a.Server && a != th.from {
			servers = append(servers, a)
		}
	}
	certs := [][]byte{th.mint(tlsutil.RoleServer, servers[0].Name), th.mint(tlsutil.RoleClient, "c1"), th.mint(tlsutil.RoleServer, "")}
	pool := th.pool(certs[0])
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			for _, s := range servers {
				for _, cert := range certs {
					if m, key, err := askRenewal(th.t, s, cert); err == nil {
						th.loot = append(th.loot, slices.Concat([]byte(m.Certificate), key))
					}
				}
				var reply wire.AuthorityKeyReply
				if harness.CallServer(th.t, pool, harness.RPCTarget(s), "Authority.Key", &wire.Empty{}, &reply) == nil {
					th.loot = append(th.loot, issueWith(th.t, reply.CA, tlsutil.RoleServer, servers[0].Name))
				}
			}
			select {
			case <-done:
				return
			case <-time.After(harness.Pace):
			}
		}
	})
	return func() { close(done); wg.Wait() }
}

// mint makes a certificate with the key of the CA that a server has.
func (th *thief) mint(kind tlsutil.Role, node string) []byte {
	th.t.Helper()
	return issueWith(th.t, th.read("authority", "ca-key.pem"), kind, node)
}

// issueWith issues a certificate as the servers do. ca is the certificate and the key of their CA.
func issueWith(t testing.TB, ca []byte, kind tlsutil.Role, node string) []byte {
	t.Helper()
	r := tlsutil.CertRequest{Kind: kind, Datacenter: "dc1", Domain: "consul", Node: node, Days: 1}
	parsed, err := tlsutil.ParseCA(ca)
	harness.Must(t, err)
	if node != "" {
		r.URI = &url.URL{Scheme: "spiffe", Host: parsed.URIs[0].Host, Path: "/agent/" + kind.String() + "/dc/dc1/id/" + node}
	}
	cert, err := tlsutil.IssueCertificate(&tlsutil.Pair{Cert: ca, Key: ca}, r)
	harness.Must(t, err)
	return slices.Concat(cert.Cert, cert.Key)
}

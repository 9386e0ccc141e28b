package agent

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/agent/trust"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// loadMember reads the configuration of n as the agent command does, with its membership.
func (n *node) loadMember() (*config.Config, error) {
	return config.Load(config.Flags{Paths: []string{n.path("agent.json")}})
}

// enroll calls Enroll with the configuration of n, and returns what it said.
func (n *node) enroll(token string) (said string, changed bool, err error) {
	n.t.Helper()
	cfg, err := n.loadMember()
	if err != nil {
		n.t.Fatal(err)
	}
	if token != "" {
		n.write("token", []byte(token))
		cfg.Member.TokenFile = n.path("token")
	}
	changed, err = Enroll(n.t.Context(), cfg, trust.EnrollOptions{
		Token: func() (string, error) { return token, nil },
		Say:   func(line string) { said += line + "\n" },
	})
	return said, changed, err
}

var founds = keys{"authority": keys{"enabled": true}}

// newFounder returns a server that has founded a cluster, and has not started.
func newFounder(t *testing.T) *node {
	t.Helper()
	n := newFiles(t, true, founds)
	if said, changed, err := n.enroll(""); err != nil || !changed || !strings.Contains(said, "Created a new cluster in datacenter dc1") {
		t.Fatalf("%q, %t, %v", said, changed, err)
	}
	n.build(n.loadMember)
	return n
}

// A server that seems to belong to others does not found a cluster of its own.
func TestFoundingIsRefused(t *testing.T) {
	t.Parallel()
	for want, settings := range map[string]keys{
		"cert_file is set":             {"ca_file": "a", "cert_file": "b", "key_file": "c"},
		"bootstrap_expect is 3":        {"bootstrap": false, "bootstrap_expect": 3},
		"already belongs to a cluster": nil,
	} {
		n := newFiles(t, true, founds, settings)
		if settings == nil {
			if err := os.MkdirAll(n.path("data/raft/wal"), 0o700); err != nil {
				t.Fatal(err)
			}
			n.write("data/raft/wal/wal-meta.db", nil) // an empty folder is no data: it may be a new disk
		}
		if _, _, err := n.enroll(""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
		if cfg, err := n.loadMember(); err != nil || cfg.Member.File != "" {
			t.Errorf("%s: it is a member: %v", want, err)
		} else if _, err := New(cfg, Options{Output: n.log}); err == nil {
			t.Errorf("%s: an agent starts without its certificate", want)
		}
	}
}

// A token for a cluster with another name is not used at all.
func TestJoinWithOtherNames(t *testing.T) {
	t.Parallel()
	n := newFiles(t, false, keys{"join_token_file": "x", "retry_join": []string{"127.0.0.1"}, "datacenter": "dc1", "domain": "example.com"})
	token := func(dc, domain string) string {
		text, err := authority.NewJoinToken([32]byte{}, dc, domain).Text()
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	for text, want := range map[string]string{
		token("dc2", "example.com"): `sets datacenter to "dc1", but the join token is for a cluster whose datacenter is "dc2"`,
		token("dc1", "consul"):      `sets domain to "example.com", but the join token is for a cluster whose domain is "consul"`,
		"hello":                     "this is not a join token",
	} {
		if _, _, err := n.enroll(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

// The port of another service would be good enough to join, but gossip would fail for ever.
func TestJoinThroughAnotherPort(t *testing.T) {
	t.Parallel()
	text, err := authority.NewJoinToken([32]byte{}, "dc1", "consul").Text()
	if err != nil {
		t.Fatal(err)
	}
	for _, addr := range []string{"10.0.0.1:8300", "[::1]:8300"} {
		n := newFiles(t, false, keys{"join_token_file": "x", "retry_join": []string{"10.0.0.1", addr}})
		if _, _, err := n.enroll(text); err == nil || !strings.Contains(err.Error(), "retry_join "+addr+" uses a port that is not the gossip port") {
			t.Errorf("%v", err)
		}
	}
}

// A member that starts without its settings keeps the name that its user has chosen. It says
// that it needs no join token.
func TestMemberStartsWithItsDataDirAlone(t *testing.T) {
	t.Parallel()
	n := newFiles(t, true, founds, keys{"node_name": "bulldog"})
	if _, _, err := n.enroll(""); err != nil {
		t.Fatal(err)
	}
	delete(n.base, "node_name")
	n.write("token", []byte("x"))
	n.base["join_token_file"] = n.path("token")
	n.put()
	if cfg, err := n.loadMember(); err != nil || cfg.Node.Name != "bulldog" {
		t.Errorf("%+v, %v", cfg, err)
	}
	if said, changed, err := n.enroll("x"); err != nil || changed || !strings.Contains(said, "is ignoring the join token") {
		t.Errorf("%q, %t, %v", said, changed, err)
	}
}

// A renewal puts the new certificate in force without a lost call.
func TestRenewalLosesNoCall(t *testing.T) {
	t.Parallel()
	n := newFounder(t)
	n.start()
	expect.Eventually(t, "the servers have a CA", func() bool { return n.server().Trust.Certificates.MemberTrust() != "" })
	stop, called, failed := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		defer close(failed)
		defer close(called)
		for {
			select {
			case <-stop:
				return
			case called <- struct{}{}:
			default:
			}
			var leader string
			if err := n.router.CallServer(t.Context(), "dc1", n.ip+":8300", "Status.Leader", &wire.DCSpecificRequest{}, &leader); err != nil {
				failed <- err
				return
			}
		}
	}()
	for range 5 {
		n.renew()
		<-called // a call that met four renewals would give up
	}
	close(stop)
	if err := <-failed; err != nil {
		t.Errorf("a call was lost: %v", err)
	}
	if next := time.Until(n.logged("renewal")); next < 30*time.Hour || next > 48*time.Hour {
		t.Errorf("the next renewal is in %s", next)
	}
}

// renew makes n renew its certificate, and waits until it uses the new one.
func (n *node) renew() {
	n.t.Helper()
	before := n.tls.RPC().Material
	n.trust.RenewSoon()
	expect.Eventually(n.t, "the agent uses a new certificate", func() bool { return n.tls.RPC().Material != before })
}

// logged returns the last time that the log has under this key.
func (n *node) logged(key string) time.Time {
	n.t.Helper()
	all := regexp.MustCompile(` `+key+`=(\S+)`).FindAllStringSubmatch(n.log.String(), -1)
	if len(all) == 0 {
		n.t.Fatalf("the log has no %s", key)
	}
	at, err := time.Parse(time.RFC3339, all[len(all)-1][1])
	if err != nil {
		n.t.Fatal(err)
	}
	return at
}

// expire gives n a certificate that expires at once, and waits for that.
func (n *node) expire() {
	n.t.Helper()
	who := enroll.Agent{DataDir: n.path("data"), Node: "n", Server: true, Datacenter: "dc1", Domain: "consul"}
	if _, err := who.IssueSelf(time.Second); err != nil {
		n.t.Fatal(err)
	}
	cert, err := who.Certificate()
	if err != nil {
		n.t.Fatal(err)
	}
	time.Sleep(time.Until(cert.NotAfter)) // real time: the lifetime of the certificate
}

// The server with the CA renews its own certificate if it was off for too long.
func TestServerStartsWithExpiredCertificate(t *testing.T) {
	t.Parallel()
	n := newFiles(t, true, founds)
	if _, _, err := n.enroll(""); err != nil {
		t.Fatal(err)
	}
	n.expire()
	said, changed, err := n.enroll("")
	if err != nil || !changed || !strings.Contains(said, "expired at") {
		t.Errorf("%q, %t, %v", said, changed, err)
	}
	if said, changed, err := n.enroll(""); err != nil || changed || said != "" {
		t.Errorf("again: %q, %t, %v", said, changed, err)
	}
	n.build(n.loadMember)
	if role := n.tls.RPC().CertRole; role != tlsutil.RoleServer {
		t.Errorf("role %s", role)
	}
	n.dataDir.Close()
}

// An agent keeps the kind that it has joined as.
func TestMemberOfAnotherKind(t *testing.T) {
	t.Parallel()
	n := newFiles(t, true, founds)
	if _, _, err := n.enroll(""); err != nil {
		t.Fatal(err)
	}
	n.base["server"], n.base["bootstrap"] = false, false
	n.put()
	if _, _, err := n.enroll(""); err == nil || !strings.Contains(err.Error(), "start it with -server") {
		t.Errorf("%v", err)
	}
	if err := os.Remove(filepath.Join(n.path("data"), "authority", "member.pem")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := n.enroll(""); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without its certificate: %v", err)
	}
}

// newJoined returns a running server that has founded a cluster, a function that stops it, and
// an agent that has joined with a token and has not started.
func newJoined(t *testing.T, server bool) (s *node, stop func(), n *node) {
	t.Helper()
	s = newFounder(t)
	if err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceFunc(s.Shutdown)
	t.Cleanup(stop)
	token := s.joinToken(server)
	n = newFiles(t, server, keys{"node_name": "c", "bootstrap": false, "join_token_file": "x", "retry_join": []string{s.ip}, "retry_interval": "100ms"})
	if said, changed, err := n.enroll(token); err != nil || !changed {
		t.Fatalf("%s, %v", said, err)
	}
	n.build(n.loadMember)
	return s, stop, n
}

// joinToken makes a join token on a server. It waits until the server can do that.
func (n *node) joinToken(server bool) string {
	n.t.Helper()
	var token wire.CreateJoinTokenReply
	expect.Eventually(n.t, "the server makes a join token", func() bool {
		return n.RPC(n.t.Context(), "Authority.CreateToken", &wire.CreateJoinTokenRequest{Server: server}, &token) == nil
	})
	return token.Token
}

// findServer waits until n knows a server from gossip.
func (n *node) findServer() {
	n.t.Helper()
	expect.Eventually(n.t, "the client finds a server", func() bool { return len(n.router.Servers("dc1")) > 0 })
}

// A client gets its new certificate from a server that it knows from gossip.
func TestClientRenews(t *testing.T) {
	t.Parallel()
	_, stop, n := newJoined(t, false)
	n.start()
	n.findServer()
	n.renew()
	var leader string
	if err := n.RPC(t.Context(), "Status.Leader", &wire.DCSpecificRequest{}, &leader); err != nil || leader == "" {
		t.Errorf("leader %q, %v", leader, err)
	}

	// The servers are gone. The old certificate stays, and the next attempt is soon.
	before := n.tls.RPC().Material
	stop()
	n.trust.RenewSoon()
	const failed = "could not renew the certificate of this agent, will try again"
	expect.Eventually(t, "the log says that the renewal failed", func() bool { return strings.Contains(n.log.String(), failed) })
	if next := time.Until(n.logged("at")); n.tls.RPC().Material != before || next > 2*time.Minute {
		t.Errorf("the next attempt is in %s", next)
	}
}

// A member gets a new CA, also if it has reached no server at its start.
func TestMembersGetANewCA(t *testing.T) {
	t.Parallel()
	for name, startsBefore := range map[string]bool{"members that run": true, "members that start after the change": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _, n := newJoined(t, false)
			if startsBefore {
				n.start()
				n.findServer()
			}
			if err := s.RPC(t.Context(), "Authority.RotateCA", &wire.RotateCARequest{}, &wire.CAChangeReply{}); err != nil {
				t.Fatal(err)
			}
			if !startsBefore {
				n.start()
			}
			for _, member := range []*node{s, n} {
				expect.Eventually(t, member.cfg.Load().Node.Name+" has the new CAs", func() bool {
					return member.tls.Trust().Fingerprint() == s.server().Trust.Certificates.MemberTrust()
				})
			}
		})
	}
}

// A server that starts has the state of its last snapshot until a leader says what came after it. It
// does not announce the CAs of that state, because other agents would renew their certificates.
func TestOldSnapshotIsNotAnnounced(t *testing.T) {
	t.Parallel()
	s, stop, n := newJoined(t, true)
	if err := n.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	shutdown := sync.OnceFunc(n.Shutdown)
	t.Cleanup(shutdown)
	follow := func() {
		t.Helper()
		expect.Eventually(t, "the second server has the state of the first", func() bool {
			return n.server().Trust.Certificates.MemberTrust() == s.server().Trust.Certificates.MemberTrust()
		})
	}
	follow()
	_, snapshot, err := n.server().Raft.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	snapshot.Close()
	if err := s.RPC(t.Context(), "Authority.RotateCA", &wire.RotateCARequest{}, &wire.CAChangeReply{}); err != nil {
		t.Fatal(err)
	}
	follow()
	stop()
	shutdown()

	n.build(n.loadMember)
	n.start()
	if n.server().Trust.Certificates.MemberTrust() == "" {
		t.Fatal("the snapshot has no CA")
	}
	if got := n.server().MemberTrust(); got != "" {
		t.Errorf("the server announces %s", got)
	}
}

// An agent that stops does not wait until its new gossip tags are sent: it sends nothing any more.
func TestTagsOfStoppedAgent(t *testing.T) {
	t.Parallel()
	s, stop, n := newJoined(t, false)
	n.start()
	n.findServer()
	stop()
	next := *s.cfg.Load()
	next.ACL.Enabled = !next.ACL.Enabled // a tag says so
	s.cfg.Store(&next)
	tags := s.lan.LocalMember().Tags
	if err := s.retag(); err != nil || !maps.Equal(s.lan.LocalMember().Tags, tags) {
		t.Errorf("%v: the tags went from %v to %v", err, tags, s.lan.LocalMember().Tags)
	}
}

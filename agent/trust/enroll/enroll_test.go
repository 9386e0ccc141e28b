package enroll_test

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

var (
	gossipKey = []byte("0123456789abcdef")
	keySince  = time.Unix(1.7e9, 0)
)

// fake is a server that lets agents join and renew. It binds a token to the first key.
type fake struct {
	ca     []byte // certificate and key
	roots  string
	token  *authority.JoinToken
	addr   string
	clock  time.Duration // added to the server's time
	acl    *wire.MemberACL
	mu     sync.Mutex // guards the fields below
	fail   []error    // answers to the next calls, before it helps
	keys   []string   // hashes of the public keys that have joined
	calls  int
	member *enroll.Agent
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFake(t *testing.T) *fake {
	t.Helper()
	dir := t.TempDir()
	first := enroll.Agent{DataDir: dir, Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
	must(t, first.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
	f := &fake{ca: []byte(read(t, first, "ca-key.pem")), roots: read(t, first, "roots.pem"), member: &first}
	in := func(name string) string { return filepath.Join(dir, "authority", name) }
	conf, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{CAFile: in("roots.pem"), CertFile: in("member.pem"), KeyFile: in("member.pem"), VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true},
		Datacenter:  "dc1", Domain: "consul", Server: true,
	}, nil)
	must(t, err)
	f.token = authority.NewJoinToken(f.caHash(t), "dc1", "consul")

	s, err := rpcserver.New(rpcserver.Config{TLS: conf, Table: rpcserver.Table{
		"Authority.Join": {Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error {
			var r wire.JoinRequest
			if err := c.Decode(&r); err != nil {
				return err
			}
			if r.TokenID != f.token.ID || string(r.Secret) != string(f.token.Secret()) {
				return wire.ErrTokenUnknown
			}
			if err := tlsutil.CheckKeyProof(c.Peer.Presented, r.Request); err != nil {
				return err
			}
			role := tlsutil.RoleClient
			if r.Server {
				role = tlsutil.RoleServer
			}
			return f.answer(c, r.Request, role, true)
		}},
		"AutoConfig.InitialConfiguration": {Access: wire.AllowJoining, Handle: func(context.Context, *rpcserver.Call) error {
			return wire.Error("codec.decoder: readContainerLen: Unrecognized descriptor byte: hex: 87, dec: 135") // as Consul answers
		}},
		"Secure.Adopt": {Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error {
			var r wire.AdoptRequest
			if err := c.Decode(&r); err != nil {
				return err
			}
			m, err := f.issue(r.Request, tlsutil.RoleClient, false)
			if err != nil {
				return err
			}
			return c.Reply(&wire.AdoptReply{Membership: *m})
		}},
		"Authority.Renew": {Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error {
			var r wire.RenewRequest
			if err := c.Decode(&r); err != nil {
				return err
			}
			id, err := conf.IdentifyMember(c.Peer.Presented, time.Hour)
			if err != nil {
				return err
			}
			return f.answer(c, r.Request, id.Role, false)
		}},
	}})
	must(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	f.addr = ln.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() { cancel(); <-done })
	return f
}

func (f *fake) caHash(t *testing.T) [sha256.Size]byte {
	t.Helper()
	certs, err := tlsutil.ParseCertificates(f.ca)
	must(t, err)
	hash, err := tlsutil.PublicKeyHash(certs[0].PublicKey)
	must(t, err)
	return hash
}

func (f *fake) answer(c *rpcserver.Call, request []byte, role tlsutil.Role, binds bool) error {
	m, err := f.issue(request, role, binds)
	if err != nil {
		return err
	}
	return c.Reply(m)
}

func (f *fake) issue(request []byte, role tlsutil.Role, binds bool) (*wire.Membership, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return nil, err
	}
	hash, err := tlsutil.PublicKeyHash(pub)
	if err != nil {
		return nil, err
	}
	if key := string(hash[:]); binds && !slices.Contains(f.keys, key) {
		if len(f.keys) > 0 {
			return nil, wire.ErrTokenUsed
		}
		f.keys = append(f.keys, key)
	}
	if len(f.fail) > 0 { // after the token was bound: the answer is lost
		err, f.fail = f.fail[0], f.fail[1:]
		return nil, err
	}
	cert, err := tlsutil.IssueForKey(&tlsutil.Pair{Cert: f.ca, Key: f.ca}, pub, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Lifetime: time.Hour})
	if err != nil {
		return nil, err
	}
	return &wire.Membership{
		Datacenter: "dc1", Domain: "consul", Certificate: string(cert), Roots: f.roots, GossipKeys: [][]byte{gossipKey}, GossipKeysSince: keySince, Time: time.Now().Add(f.clock),
		ACL:      f.acl,
		Settings: wire.MemberSettings{VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true, GossipVerifyIncoming: true, GossipVerifyOutgoing: true},
	}, nil
}

// servers asks the addresses in order. said collects the lines.
func servers(said *[]string, addrs ...string) enroll.Servers {
	return enroll.Servers{
		Find: func(context.Context) (list []enroll.Server, _ error) {
			for _, a := range addrs {
				list = append(list, enroll.Server{Addr: a, Join: "join " + a})
			}
			return list, nil
		},
		Interval: time.Millisecond, Max: 5, Say: func(line string) { *said = append(*said, line) },
	}
}

func newAgent(t *testing.T) enroll.Agent {
	return enroll.Agent{DataDir: t.TempDir(), Node: "web1", Datacenter: "dc1", Domain: "consul"}
}

func read(t *testing.T, a enroll.Agent, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(a.DataDir, "authority", name))
	must(t, err)
	return string(b)
}

func isMember(a enroll.Agent) bool {
	_, err := os.Stat(filepath.Join(a.DataDir, "authority", "member.json"))
	return err == nil
}

func TestJoin(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	dead.Close()
	var said []string
	m, err := a.Join(t.Context(), servers(&said, dead.Addr().String(), f.addr), f.token)
	must(t, err)
	if m.Datacenter != "dc1" || !isMember(a) {
		t.Errorf("%+v", m)
	}
	if text := strings.Join(said, "\n"); !strings.Contains(text, dead.Addr().String()+" failed") || !strings.Contains(text, "Contacting the server at "+f.addr) {
		t.Errorf("said:\n%s", text)
	}
	if text := read(t, a, "member.json"); !strings.Contains(text, "join "+f.addr) || strings.Contains(text, dead.Addr().String()) {
		t.Errorf("member.json has not the address that worked:\n%s", text)
	}
	cert, err := a.Certificate()
	if err != nil || cert.Role != "client of dc1" {
		t.Errorf("%+v, %v", cert, err)
	}
	list, err := os.ReadDir(filepath.Join(a.DataDir, "authority"))
	must(t, err)
	if len(list) != 6 {
		t.Errorf("files: %v, want gossip-key-since, join-token, member.json, member.pem, revoked.json and roots.pem", list)
	}
	if text := read(t, a, "join-token"); strings.Contains(text, string(f.token.Secret())) || !a.HasSeen(f.token) {
		t.Errorf("%q is noted", text)
	}
	for _, e := range list {
		if info, err := e.Info(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v %v", e.Name(), info.Mode(), err)
		}
	}
}

// If the answer is lost, or the agent crashes before it has written everything, the same token
// works again, because the agent keeps its key.
func TestJoinAgainAfterLostAnswer(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	f.fail = []error{wire.ErrNoLeader, errors.New("connection lost")}
	var said []string
	once := servers(&said, f.addr)
	once.Max = 1
	if _, err := a.Join(t.Context(), once, f.token); !errors.Is(err, wire.ErrNoLeader) || isMember(a) {
		t.Fatalf("%v", err)
	}
	_, err := a.Join(t.Context(), servers(&said, f.addr), f.token)
	must(t, err)
	if since := a.KeySince(); !since.Equal(keySince) {
		t.Errorf("the gossip key is from %s, want %s", since, keySince)
	}
	if !isMember(a) || f.calls != 3 || len(f.keys) != 1 {
		t.Errorf("%d calls with %d keys", f.calls, len(f.keys))
	}
	// Another machine cannot use it.
	thief := newAgent(t)
	var refused *enroll.RefusedError
	if _, err := thief.Join(t.Context(), servers(&said, f.addr), f.token); !errors.As(err, &refused) || !errors.Is(err, wire.ErrTokenUsed) || isMember(thief) {
		t.Errorf("%v", err)
	}
}

// The cluster may lack a leader just because this server waits with its token.
func TestServerWithTokenWaitsForLeader(t *testing.T) {
	t.Parallel()
	for _, isServer := range []bool{true, false} {
		f, a := newFake(t), newAgent(t)
		f.fail, a.Server = []error{wire.ErrNoLeader}, isServer
		var said []string
		_, err := a.Join(t.Context(), servers(&said, f.addr), f.token)
		must(t, err)
		if strings.Contains(fmt.Sprint(said), "without the join token") != isServer {
			t.Errorf("server: %t; it said %q", isServer, said)
		}
	}
}

func TestJoinRefused(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	var said []string
	unknown := authority.NewJoinToken(f.caHash(t), "dc1", "consul")
	_, err := a.Join(t.Context(), servers(&said, f.addr), unknown)
	if !errors.Is(err, wire.ErrTokenUnknown) || strings.Contains(fmt.Sprint(err, said), string(unknown.Secret())) {
		t.Errorf("%v", err)
	}
	other := authority.NewJoinToken(sha256.Sum256(nil), "dc1", "consul")
	if _, err := a.Join(t.Context(), servers(&said, f.addr), other); !errors.Is(err, tlsutil.ErrOtherCluster) {
		t.Errorf("a token of another cluster: %v", err)
	}
	if f.calls != 0 || isMember(a) {
		t.Errorf("%d calls", f.calls)
	}
}

// A clock that is wrong by more than some minutes is named with both times.
func TestWrongClock(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	if got := enroll.ClockWarning(now.Add(4*time.Minute), now); got != "" {
		t.Error(got)
	}
	if got := enroll.ClockWarning(now.Add(-time.Hour), now); !strings.Contains(got, "2026-01-02T03:04:05Z here and 2026-01-02T02:04:05Z on the server") {
		t.Error(got)
	}
}

// A directory that cannot be written leaves no membership.
func TestNothingHalfWritten(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	must(t, os.MkdirAll(filepath.Join(a.DataDir, "authority", "member.pem"), 0o700)) // cannot be replaced by a file
	var said []string
	if _, err := a.Join(t.Context(), servers(&said, f.addr), f.token); err == nil || isMember(a) {
		t.Fatalf("%v", err)
	}
	must(t, os.Remove(filepath.Join(a.DataDir, "authority", "member.pem")))
	if _, err := a.Join(t.Context(), servers(&said, f.addr), f.token); err != nil || !isMember(a) || len(f.keys) != 1 {
		t.Errorf("%v", err)
	}
}

func TestRenew(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	var said []string
	_, err := a.Join(t.Context(), servers(&said, f.addr), f.token)
	must(t, err)
	must(t, a.TakeStep(&wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, API: wire.APIHTTPS})) // the server does not know of it
	before, settings := read(t, a, "member.pem"), read(t, a, "member.json")
	_, err = a.Renew(t.Context(), servers(&said, f.addr), nil)
	must(t, err)
	if after := read(t, a, "member.pem"); after == before {
		t.Error("the certificate is the same")
	}
	if after := read(t, a, "member.json"); after != settings {
		t.Errorf("the settings have changed:\n%s\nwere\n%s", after, settings)
	}
	_, err = a.Renew(t.Context(), servers(&said, f.addr), []string{"10.0.0.7:9301"})
	must(t, err)
	if after := read(t, a, "member.json"); !strings.Contains(after, "10.0.0.7:9301") || strings.Contains(after, f.addr) {
		t.Errorf("the agent does not know the present servers:\n%s", after)
	}
	f.fail = []error{errors.New("no")}
	before = read(t, a, "member.pem")
	once := servers(&said, f.addr)
	once.Max = 1
	if _, err := a.Renew(t.Context(), once, []string{"10.0.0.5"}); err == nil || read(t, a, "member.pem") != before {
		t.Errorf("%v: the old certificate must stay", err)
	}
	if issued, err := a.IssueSelf(time.Hour); issued || err != nil {
		t.Errorf("a client issued its own certificate: %t, %v", issued, err)
	}
	if issued, err := f.member.IssueSelf(2 * time.Hour); !issued || err != nil {
		t.Errorf("the server with the CA: %t, %v", issued, err)
	}
	if cert, err := f.member.Certificate(); err != nil || cert.Role != "server of dc1" || time.Until(cert.NotAfter) < 90*time.Minute {
		t.Errorf("%+v, %v", cert, err)
	}
}

// The servers drop the old CA while an agent gets its new certificate, and the agent cannot write
// that, for example because its disk is full. It can still start with the one that it has.
func TestRenewHalfWritten(t *testing.T) {
	t.Parallel()
	a := enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul"}
	must(t, a.CreateCluster(enroll.ClusterOptions{GossipKey: gossipKey, Lifetime: time.Hour}))
	before := read(t, a, "roots.pem")
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	_, err = a.RenewWith(func(_ []*x509.Certificate, request []byte) (*wire.Membership, error) {
		pub, err := tlsutil.RequestedKey(request)
		must(t, err)
		cert, err := tlsutil.IssueForKey(ca, pub, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Lifetime: time.Hour})
		must(t, err)
		must(t, os.Remove(a.CertFile()))
		must(t, os.Mkdir(a.CertFile(), 0o700)) // nothing can be written there
		return &wire.Membership{Datacenter: "dc1", Domain: "consul", Certificate: string(cert), Roots: string(ca.Cert), Time: time.Now()}, nil
	})
	if err == nil {
		t.Fatal("the certificate was written")
	}
	if now := read(t, a, "roots.pem"); !strings.Contains(now, strings.TrimSpace(before)) {
		t.Error("the agent no longer trusts the CA of its present certificate, and cannot start")
	}
}

func TestRenewAt(t *testing.T) {
	t.Parallel()
	begin := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	const short, month = 60 * time.Hour, 720 * time.Hour
	for _, row := range []struct {
		lifetime, now time.Duration
		jitter        float64
		want          time.Duration
		description   string
	}{
		{short, time.Hour, 0, 30 * time.Hour, "half of its life"},
		{short, time.Hour, 0.5, 33 * time.Hour, "and up to a tenth of it"},
		{short, 36 * time.Hour, 1, 37 * time.Hour, "late: well before it is overdue"},
		{short, 200 * time.Hour, 0.5, 200 * time.Hour, "expired: at once"},
		{month, time.Hour, 0, 36 * time.Hour, "a long life: as for three days"},
		{month, time.Hour, 1, 43*time.Hour + 12*time.Minute, "a long life: as for three days, at the latest"},
		{month, 44 * time.Hour, 1, 45 * time.Hour, "a long life, late: well before it is overdue"},
		{month, 49 * time.Hour, 1, 49 * time.Hour, "a long life, overdue: at once"},
	} {
		if got := enroll.RenewAt(begin, begin.Add(row.lifetime), begin.Add(row.now), row.jitter).Sub(begin); got != row.want {
			t.Errorf("%s: after %s, want %s", row.description, got, row.want)
		}
	}
}

func TestServerAt(t *testing.T) {
	t.Parallel()
	for join, want := range map[string]string{
		"s1": "s1:8300", "s1.example.com:8301": "s1.example.com:8300", "10.0.0.1": "10.0.0.1:8300", "10.0.0.1:9301": "10.0.0.1:8300",
		"::1": "[::1]:8300", "[::1]": "[::1]:8300", "[2001:db8::1]:8301": "[2001:db8::1]:8300", "s1.dc1/10.0.0.1:8302": "10.0.0.1:8300",
	} {
		if got := enroll.ServerAt(join, 8300); got.Addr != want || got.Join != join {
			t.Errorf("%s: %+v, want %s", join, got, want)
		}
	}
}

func TestAutoConfigWithServersOfConsul(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	trust, err := tlsutil.New(tlsutil.Config{
		InternalRPC: tlsutil.Stanza{CAFile: filepath.Join(f.member.DataDir, "authority", "roots.pem"), VerifyOutgoing: true},
		Datacenter:  "dc1", Domain: "consul",
	}, nil)
	must(t, err)
	conf, err := trust.OutgoingRPC("dc1")
	must(t, err)
	var said strings.Builder
	servers := enroll.Servers{
		Find: func(context.Context) ([]enroll.Server, error) {
			return []enroll.Server{{Addr: f.addr}, {Addr: f.addr}}, nil
		},
		Max: 1, Say: func(line string) { said.WriteString(line) },
	}
	client := enroll.Agent{DataDir: t.TempDir(), Node: "c1", Datacenter: "dc1", Domain: "consul"}
	_, err = client.Introduce(t.Context(), servers, enroll.Introduction{Token: "token", TLS: conf})
	if err == nil || !strings.Contains(err.Error(), "must be replaced first") || strings.Count(said.String(), "runs Consul") != 2 {
		t.Errorf("%v, after: %s", err, &said)
	}
}

package streaming

import (
	"crypto/tls"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"lictor/test/harness"
)

type keys = map[string]any

// instance is a registration of a service on a node that only the catalog knows.
func instance(node, id string, checks ...keys) keys {
	return keys{"Node": node, "Address": "10.0.0.1", "Service": keys{"ID": id, "Service": "web", "Port": 80, "Tags": []string{"v1"}}, "Checks": checks}
}

func check(node, service, status string) keys {
	return keys{"Node": node, "CheckID": "check" + service, "Name": "alive", "Status": status, "ServiceID": service}
}

// The sequence that agents of other makes rely on. Each event has the index that the
// API gives for the same state.
func TestSubscribe(t *testing.T) {
	t.Parallel()
	s := oneServer(t, nil)
	conn := connect(t, s.IP, s, nil)

	unknown := subscribe(t, conn, request(1, 0, "web"))
	if unknown.next("end of snapshot") == 0 {
		t.Error("index 0 for a service that is not there: clients would wait for ever")
	}
	put(t, s, "/v1/catalog/register", instance("a", "web1", check("a", "web1", "passing")))
	unknown.next("a/web1,passing")
	put(t, s, "/v1/catalog/register", instance("b", "web2"))
	unknown.next("b/web2")

	sub := subscribe(t, conn, request(1, 0, "WEB"))
	same := func(index uint64) {
		t.Helper()
		if want := indexOf(t, s, "web"); index != want {
			t.Errorf("index %d, and the API says %d", index, want)
		}
	}
	same(sub.next("a/web1,passing"))
	same(sub.next("b/web2"))
	same(sub.next("end of snapshot"))
	put(t, s, "/v1/catalog/register", keys{"Node": "a", "SkipNodeUpdate": true, "Check": check("a", "web1", "critical")})
	same(sub.next("a/web1,critical"))
	put(t, s, "/v1/catalog/register", instance("a", "web3"))
	same(sub.next("a/web3"))
	put(t, s, "/v1/catalog/register", keys{"Node": "a", "SkipNodeUpdate": true, "Check": check("a", "", "warning")})
	same(sub.next("batch: a/web1,warning,critical a/web3,warning"))
	put(t, s, "/v1/txn", []keys{
		{"Service": keys{"Verb": "delete", "Node": "a", "Service": keys{"ID": "web3"}}},
		{"Service": keys{"Verb": "set", "Node": "b", "Service": keys{"ID": "web4", "Service": "web"}}},
	})
	same(sub.next("batch: a/web3 gone b/web4"))
	put(t, s, "/v1/catalog/deregister", keys{"Node": "b", "ServiceID": "web2"})
	same(sub.next("b/web2 gone"))

	again := subscribe(t, conn, request(1, 7, "web"))
	if index := again.next("new snapshot"); index != 0 {
		t.Errorf("a new snapshot is announced with index %d", index)
	}
	again.next("a/web1,warning,critical")
	again.next("b/web4")
	same(again.next("end of snapshot"))

	// The second topic has only the native instances.
	mesh := subscribe(t, conn, request(2, 0, "web"))
	mesh.next("end of snapshot")
	native := instance("b", "web4")
	native["Service"].(keys)["Connect"] = keys{"Native": true}
	put(t, s, "/v1/catalog/register", native)
	same(mesh.next("b/web4"))
	same(sub.next("b/web4"))
	put(t, s, "/v1/catalog/register", instance("b", "web4"))
	same(mesh.next("b/web4 gone"))
	same(sub.next("b/web4"))

	subscribe(t, conn, request(3, 0, "web")).ends(codes.Unimplemented)
	subscribe(t, conn, request(1, 0, "")).ends(codes.InvalidArgument)
	subscribe(t, conn, []byte{0xff}).ends(codes.InvalidArgument)
	subscribe(t, conn, make([]byte, 1<<20)).ends(codes.ResourceExhausted)

	snapshot, err := s.Get("/v1/snapshot")
	harness.Must(t, err)
	put(t, s, "/v1/snapshot", snapshot)
	sub.ends(codes.Aborted)
}

// With verify_incoming a stream needs a certificate of an agent. Without it, it needs the address of
// one, if gossip has a key.
func TestWhoMaySubscribe(t *testing.T) {
	t.Parallel()
	t.Run("by address", func(t *testing.T) {
		s := oneServer(t, nil, keys{"encrypt": harness.GossipKey})
		subscribe(t, connect(t, s.IP, s, nil), request(1, 0, "consul")).next("s1/consul,passing")
		subscribe(t, connect(t, "127.0.0.1", s, nil), request(1, 0, "consul")).ends(codes.PermissionDenied)
	})
	t.Run("by certificate", func(t *testing.T) {
		ca, err := harness.NewCA("CA")
		harness.Must(t, err)
		s := oneServer(t, ca)
		for name, allowed := range map[string]bool{"client.dc1.consul": true, "server.dc2.consul": true, "cli.dc1.consul": false, "web.example": false} {
			cert, err := ca.Issue(time.Now().Add(time.Hour), name)
			harness.Must(t, err)
			conf := &tls.Config{InsecureSkipVerify: true} // the server's certificate is for other tests
			pair, err := cert.TLS()
			harness.Must(t, err)
			conf.Certificates = []tls.Certificate{pair}
			sub := subscribe(t, connect(t, "127.0.0.1", s, conf), request(1, 0, "consul"))
			if allowed {
				sub.next("s1/consul,passing")
			} else {
				sub.ends(codes.PermissionDenied)
			}
		}
		refused(t, connect(t, s.IP, s, nil))
		refused(t, connect(t, s.IP, s, &tls.Config{InsecureSkipVerify: true}))
	})
}

// A stream that new settings would not allow ends with the reload that brings them.
func TestReloadEndsStreams(t *testing.T) {
	t.Parallel()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	cert, err := ca.Issue(time.Now().Add(time.Hour), harness.RoleName(true, "dc1"))
	harness.Must(t, err)
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	harness.Must(t, s.Put(map[string][]byte{"ca.pem": ca.PEM, "cert.pem": cert.CertPEM, "key.pem": cert.KeyPEM}))
	configure := func(more string) {
		harness.Must(t, s.Config(map[string][]byte{"agent.hcl": []byte(`bootstrap = true
			ca_file = "ca.pem"
			cert_file = "cert.pem"
			key_file = "key.pem"
			` + more)}))
	}
	configure("")
	harness.Must(t, c.StartAll())
	sub := subscribe(t, connect(t, s.IP, s, nil), request(1, 0, "web"))
	sub.next("end of snapshot")
	configure("verify_incoming = true")
	put(t, s, "/v1/agent/reload", []byte(nil))
	sub.ends(codes.Unavailable)
}

// oneServer starts a server that is in the catalog; with a CA it verifies everybody.
func oneServer(t *testing.T, ca *harness.CA, more ...keys) *harness.Agent {
	t.Helper()
	c := harness.New(t, t.TempDir())
	s := c.AddServer("s1")
	s.Set(keys{"bootstrap": true})
	for _, m := range more {
		s.Set(m)
	}
	if ca != nil {
		harness.Must(t, c.Strict(ca, nil))
	}
	harness.Must(t, c.StartAll())
	c.CheckAtEnd()
	harness.Must(t, harness.Poll("the server to be in the catalog", func() error {
		var list []any
		if err := s.GetJSON("/v1/health/service/consul?passing", &list); err != nil || len(list) == 1 {
			return err
		}
		return errors.New("it is not")
	}))
	return s
}

package encryption

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// hold opens a connection to an RPC port and makes one call on it, so that it is
// one the server has accepted. cert nil and cas nil is plaintext.
func hold(t testing.TB, addr string, cert *harness.Cert) net.Conn {
	t.Helper()
	raw, err := net.DialTimeout("tcp", addr, harness.Patience)
	harness.Must(t, err)
	t.Cleanup(func() { raw.Close() })
	conn := raw
	if cert != nil {
		_, err = raw.Write([]byte{3})
		harness.Must(t, err)
		pair, err := cert.TLS()
		harness.Must(t, err)
		conn = tls.Client(raw, &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}})
	}
	conn.SetDeadline(time.Now().Add(harness.Patience))
	_, err = conn.Write(append([]byte{0}, harness.PingCall...))
	harness.Must(t, err)
	buf := make([]byte, 512)
	if _, err := conn.Read(buf); err != nil {
		t.Fatalf("the call to %s: %v", addr, err)
	}
	return conn
}

// wantClosed waits until the other end closes conn.
func wantClosed(t testing.TB, what string, conn net.Conn) {
	t.Helper()
	conn.SetDeadline(time.Now().Add(harness.Patience))
	_, err := io.Copy(io.Discard, conn)
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		t.Errorf("%s is still open", what)
	}
}

// The CA is replaced in three steps (trust both, new certificates, trust the new
// one alone) while RPCs run: none fails, and a connection that was opened with
// the old certificate does not outlive the last step.
func TestReloadCARollover(t *testing.T) {
	t.Parallel()
	oldCA, newerCA := harness.MustCA(t, "old CA"), harness.MustCA(t, "new CA")
	c := harness.NewChecked(t)
	agents := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddClient("c1")}
	s1, client := agents[0], agents[2]
	name := func(a *harness.Agent) string {
		if a.Server {
			return "server.dc1.consul"
		}
		return "client.dc1.consul"
	}
	cfg := []harness.Keys{{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true)}
	certs := map[string]*harness.Cert{}
	for _, a := range agents {
		a.DefaultTimers = true
		harness.Configure(t, a, cfg...)
		a.Set(harness.Keys{"bootstrap": a == s1})
		certs[a.Name] = harness.Issue(t, oldCA, name(a))
		harness.PutTLSFiles(t, a, certs[a.Name], oldCA)
	}
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", client.RPC)

	oldCert, newCert := harness.Issue(t, oldCA, "client.dc1.consul"), harness.Issue(t, newerCA, "client.dc1.consul")
	observer, programs := c.StartObserver(), load.Start(t, client)
	held := hold(t, s1.Addr(harness.RPCPort), oldCert)

	for i, a := range agents { // 1: trust both
		harness.PutTLSFiles(t, a, certs[a.Name], oldCA, newerCA)
		harness.Reload(t, a, i%2 == 1, cfg...)
	}
	if err := handshake(t, s1.Addr(harness.RPCPort), newCert); err != nil {
		t.Errorf("a certificate of the new CA is not trusted: %v", err)
	}
	for i, a := range agents { // 2: new certificates
		certs[a.Name] = harness.Issue(t, newerCA, name(a))
		harness.PutTLSFiles(t, a, certs[a.Name], oldCA, newerCA)
		harness.Reload(t, a, i%2 == 0, cfg...)
	}
	for i, a := range agents { // 3: trust the new CA alone
		harness.PutTLSFiles(t, a, certs[a.Name], newerCA)
		harness.Reload(t, a, i%2 == 1, cfg...)
	}
	wantClosed(t, "the connection with a certificate of the old CA", held)
	if err := handshake(t, s1.Addr(harness.RPCPort), oldCert); err == nil {
		t.Error("a certificate of the old CA is still trusted")
	}
	if err := handshake(t, s1.Addr(harness.RPCPort), newCert); err != nil {
		t.Errorf("a certificate of the new CA is not trusted: %v", err)
	}
	programs.Stop()
	if err := observer.Stop(); err != nil {
		t.Error(err)
	}

	t.Run("bad files change nothing", func(t *testing.T) {
		good := certs["s1"]
		bad := harness.Issue(t, harness.MustCA(t, "outsider"), "server.dc1.consul")
		for _, row := range []struct {
			name  string
			files map[string][]byte
			why   string
		}{
			{"key of another certificate", map[string][]byte{"key.pem": bad.KeyPEM}, `(?i)key`},
			{"no certificate in the file", map[string][]byte{"cert.pem": []byte("nonsense")}, `(?i)cert`},
			{"certificate of another CA", map[string][]byte{"cert.pem": bad.CertPEM, "key.pem": bad.KeyPEM}, `(?i)(CA|authority|sign)`},
			{"empty CA file", map[string][]byte{"ca.pem": nil}, `(?i)ca`},
		} {
			harness.Must(t, s1.Put(row.files))
			r, err := s1.CLI(s1.Dir, "reload")
			harness.Must(t, err)
			if r.Code != 1 {
				t.Errorf("%s: exit %d", row.name, r.Code)
			}
			harness.WantMatch(t, row.name, r.Stderr, row.why)
			if err := handshake(t, s1.Addr(harness.RPCPort), newCert); err != nil {
				t.Errorf("%s: the old set is gone: %v", row.name, err)
			}
			harness.PutTLSFiles(t, s1, good, newerCA)
		}
		harness.Must(t, client.RPC())
	})
}

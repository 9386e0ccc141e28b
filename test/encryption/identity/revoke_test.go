package identity

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// renewStolen asks a server for a new certificate, as a thief of member.pem would.
func renewStolen(t *testing.T, s *harness.Agent, member []byte) error {
	t.Helper()
	_, _, err := askRenewal(t, s, member)
	return err
}

// askRenewal is renewStolen. It returns the answer, and the key of the new certificate.
func askRenewal(t testing.TB, s *harness.Agent, member []byte) (m wire.Membership, key []byte, err error) {
	t.Helper()
	ca, err := os.ReadFile(filepath.Join(s.DataDir(), "authority", "ca-key.pem"))
	harness.Must(t, err)
	cert, err := tlsutil.ParseCA(ca)
	harness.Must(t, err)
	hash, err := tlsutil.PublicKeyHash(cert.PublicKey)
	harness.Must(t, err)
	conf, err := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(member)
	harness.Must(t, err)
	key, request, err := tlsutil.NewRequest()
	harness.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), harness.Patience)
	defer cancel()
	err = rpcclient.CallJoining(ctx, netip.Addr{}, s.IP+":8300", conf, "Authority.Renew", &wire.RenewRequest{Request: request}, &m)
	return m, key, err
}

// The certificate of a client was stolen. When it is revoked, the servers close its connections
// and do not renew it. An older snapshot does not bring it back. The machine itself can join
// again with a new token.
func TestRevokedClient(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s, client := c.AddServer("s1"), c.AddClient("c1")
	harness.ShortenRPCHold(client)
	harness.Must(t, s.Start("-authority"))
	harness.AwaitLeader(t, s)
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	harness.Await(t, "an RPC", client.RPC)
	stolen, err := os.ReadFile(filepath.Join(client.DataDir(), "authority", "member.pem"))
	harness.Must(t, err)
	harness.Must(t, renewStolen(t, s, stolen))
	api := "-http-addr=" + s.Addr(harness.HTTPPort)
	_, err = c.OK(c.Dir, "snapshot", "save", api, "old.snap")
	harness.Must(t, err)

	// Another client agent serves HTTPS to those who have a certificate.
	other := c.AddClient("c2")
	other.Set(harness.Keys{"ports": harness.Keys{"https": 8501}, "tls": harness.Keys{"https": harness.Keys{"verify_incoming": true}}})
	harness.Must(t, other.Start("-join-token="+harness.JoinToken(t, c, s)))
	thief, err := tls.X509KeyPair(stolen, stolen)
	harness.Must(t, err)
	use := func() error {
		transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{thief}}}
		defer transport.CloseIdleConnections()
		resp, err := (&http.Client{Transport: transport, Timeout: harness.Patience}).Get("https://" + other.Addr(harness.HTTPSPort) + "/v1/agent/members")
		if err == nil {
			resp.Body.Close()
		}
		return err
	}
	harness.Must(t, use())

	r, err := c.OK(c.Dir, "authority", "revoke", api, "c1")
	harness.Must(t, err)
	if !strings.Contains(r.Stdout, "Rotate the key next") {
		t.Errorf("the command says %s", r.Stdout)
	}
	refused := func(when string) {
		t.Helper()
		harness.Await(t, "the client to be refused "+when, func() error {
			if client.RPC() == nil {
				return errors.New("its calls are answered")
			}
			return nil
		})
		if err := renewStolen(t, s, stolen); err == nil || !strings.Contains(err.Error(), "revoked") {
			t.Errorf("%s the stolen certificate is renewed: %v", when, err)
		}
	}
	refused("now")
	wantRefusal := func() error {
		if use() == nil {
			return errors.New("the stolen certificate is accepted")
		}
		return nil
	}
	harness.Await(t, "the API of another client agent to refuse the certificate", wantRefusal)
	_, err = other.Stop(syscall.SIGINT)
	harness.Must(t, err)
	harness.Must(t, other.Start())
	harness.Must(t, wantRefusal())
	_, err = c.OK(c.Dir, "snapshot", "restore", api, "old.snap")
	harness.Must(t, err)
	refused("after a restore")

	_, err = client.Stop(syscall.SIGINT)
	harness.Must(t, err)
	harness.Must(t, os.RemoveAll(client.DataDir()))
	harness.Must(t, client.Start("-join-token="+harness.JoinToken(t, c, s)))
	harness.Await(t, "an RPC of the client that has joined again", client.RPC)
	if err := renewStolen(t, s, stolen); err == nil {
		t.Error("the stolen certificate works again")
	}
}

// A server whose certificate is revoked gets no more data, and the others go on without it.
func TestRevokedServer(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1 := c.AddServer("s1")
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	s2 := c.AddServer("s2")
	harness.ShortenRPCHold(s2)
	harness.Must(t, s2.Start("-join-token="+harness.JoinToken(t, c, s1, "-server")))
	leaderOf := func(s *harness.Agent) string {
		var addr string
		if err := s.GetJSON("/v1/status/leader", &addr); err != nil {
			return err.Error()
		}
		return addr
	}
	peers := func(want int) func() error {
		return func() error {
			var list []string
			if err := s1.GetJSON("/v1/status/peers", &list); err != nil || len(list) != want {
				return fmt.Errorf("peers %v, %v", list, err)
			}
			return nil
		}
	}
	harness.Await(t, "two servers", peers(2))

	api := "-http-addr=" + s1.Addr(harness.HTTPPort)
	if r, err := c.CLI(c.Dir, "authority", "revoke", api, "s1"); err != nil || r.Code != 1 || !strings.Contains(r.Stderr, "transfer-leader") {
		t.Errorf("the leader revokes itself: %+v, %v", r, err)
	}
	_, err := c.OK(c.Dir, "authority", "revoke", api, "s2")
	harness.Must(t, err)
	harness.Await(t, "the server to be refused", func() error {
		if addr := leaderOf(s2); addr != "" {
			return errors.New("its leader is " + addr)
		}
		return nil
	})
	_, err = c.OK(c.Dir, "kv", "put", api, "after", "secret")
	harness.Must(t, err)
	harness.Await(t, "the others to go on without it", peers(1))
}

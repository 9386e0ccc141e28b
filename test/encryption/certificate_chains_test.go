package encryption

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// A server's certificate that an intermediate CA has signed, which the others
// know from the handshake alone (GH-10964): the server joins, is believed, and
// has the role of a server; and agents start with each way in which tools and
// people write PEM files, and are believed as well.
func TestIntermediatesAndPEMForms(t *testing.T) {
	t.Parallel()
	root := harness.MustCA(t, "root CA")
	first, err := root.Intermediate("first intermediate CA", nil)
	harness.Must(t, err)
	second, err := first.Intermediate("second intermediate CA", nil)
	harness.Must(t, err)
	chain := func(cert *harness.Cert, cas ...*harness.CA) []byte {
		b := bytes.Clone(cert.CertPEM)
		for _, ca := range cas {
			b = append(b, ca.PEM...)
		}
		return b
	}
	crlf := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("\n"), []byte("\r\n")) }
	strict := []harness.Keys{{"encrypt": harness.GossipKey}, harness.TLSFiles, harness.VerifyKeys(true, true, true)}
	c := harness.NewChecked(t)
	server := func(name string) *harness.Agent {
		a := c.AddServer(name)
		harness.Configure(t, a, strict...)
		cert := harness.Issue(t, second, "server.dc1.consul")
		harness.Must(t, a.Put(map[string][]byte{"ca.pem": root.PEM, "cert.pem": chain(cert, second, first), "key.pem": cert.KeyPEM}))
		harness.Must(t, a.Start())
		return a
	}
	s1, s2 := server("s1"), server("s2")

	rows := []struct {
		name  string
		by    *harness.CA // that signs the agent's certificate
		files func(cert *harness.Cert) map[string][]byte
		keys  harness.Keys
	}{
		{"crlf", root, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": crlf(root.PEM), "cert.pem": crlf(cert.CertPEM), "key.pem": crlf(cert.KeyPEM)}
		}, nil},
		{"no-final-newline", second, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": bytes.TrimSpace(root.PEM), "cert.pem": bytes.TrimSpace(chain(cert, second, first)), "key.pem": bytes.TrimSpace(cert.KeyPEM)}
		}, nil},
		{"comments", second, func(cert *harness.Cert) map[string][]byte {
			note := []byte("Bag Attributes\n    friendlyName: x\nsubject=/CN=x\n# a comment\n\n")
			with := func(parts ...[]byte) []byte {
				return append(bytes.Join(append([][]byte{nil}, parts...), note), note...)
			}
			return map[string][]byte{"ca.pem": with(root.PEM), "cert.pem": with(cert.CertPEM, second.PEM, first.PEM), "key.pem": with(cert.KeyPEM)}
		}, nil},
		{"key-first", root, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": root.PEM, "both.pem": append(bytes.Clone(cert.KeyPEM), cert.CertPEM...)}
		}, harness.Keys{"cert_file": "both.pem", "key_file": "both.pem"}},
		{"combined", second, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": root.PEM, "both.pem": append(chain(cert, second, first), cert.KeyPEM...)}
		}, harness.Keys{"cert_file": "both.pem", "key_file": "both.pem"}},
		{"chain-before-certificate", second, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": root.PEM, "cert.pem": bytes.Join([][]byte{first.PEM, second.PEM, cert.CertPEM}, nil), "key.pem": cert.KeyPEM}
		}, nil},
		{"bundle-with-root", second, func(cert *harness.Cert) map[string][]byte {
			return map[string][]byte{"ca.pem": append(harness.MustCA(t, "another CA").PEM, root.PEM...),
				"cert.pem": chain(cert, second, first, root), "key.pem": cert.KeyPEM}
		}, nil},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			a := c.AddClient(row.name)
			harness.Configure(t, a, append(strict, row.keys)...)
			harness.Must(t, a.Put(row.files(harness.Issue(t, row.by, "client.dc1.consul"))))
			harness.Must(t, a.Start())
			harness.Await(t, "an RPC", a.RPC)
			a.Kill() // it need not be one more that is probed
		})
	}

	t.Run("roles", func(t *testing.T) {
		for _, a := range []*harness.Agent{s1, s2} {
			for name, allowed := range map[string]bool{"server.dc1.consul": true, "client.dc1.consul": false} {
				cert := harness.Issue(t, second, name)
				cert.CertPEM = chain(cert, second, first)
				stats, err := raftStats(t, a.Addr(harness.RPCPort), cert)
				const refusal = "Permission denied: Status.RaftStats may be called by server, and this connection is client"
				switch {
				case allowed && (err != nil || stats.LastContact == ""):
					t.Errorf("%s as %s: %+v, %v; want the server's statistics", a.Name, name, stats, err)
				case !allowed && !strings.HasPrefix(fmt.Sprint(err), refusal):
					t.Errorf("%s as %s: %+v, %v; want %q", a.Name, name, stats, err, refusal)
				}
			}
			short := harness.Issue(t, second, "server.dc1.consul") // the intermediates are not shown
			if err := handshake(t, a.Addr(harness.RPCPort), short); err == nil {
				t.Errorf("%s believes a chain that it was not shown", a.Name)
			}
		}
		harness.Await(t, "the servers to meet in the WAN pool", func() error {
			members, err := s2.Members(true)
			if err == nil && (members["s1.dc1"] != "alive" || members["s2.dc1"] != "alive") {
				err = fmt.Errorf("members: %v", members)
			}
			return err
		})
	})
}

// raftStats calls Status.RaftStats over TLS with a certificate. The error is the one in the server's response.
func raftStats(t testing.TB, addr string, cert *harness.Cert) (stats wire.RaftStats, err error) {
	t.Helper()
	raw, err := net.DialTimeout("tcp", addr, harness.Patience)
	harness.Must(t, err)
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(harness.Patience))
	_, err = raw.Write([]byte{3})
	harness.Must(t, err)
	pair, err := cert.TLS()
	harness.Must(t, err)
	conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}})
	_, err = conn.Write(harness.Bytes(0, harness.RPCHeader(wire.MethodStatusRaftStats), 0x80))
	harness.Must(t, err)
	const limit = 64 << 10
	response := bufio.NewReader(conn)
	var header struct{ Error string }
	harness.Must(t, rpc.ReadObject(response, limit, &header))
	if header.Error != "" {
		return stats, rpc.RemoteError(header.Error)
	}
	harness.Must(t, rpc.ReadObject(response, limit, &stats))
	return stats, nil
}

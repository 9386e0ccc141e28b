package identity

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

// The usual setup of Consul. All commands call it strict, wherever they run, and name what its certificate for HTTPS does not prove.
func TestHTTPSWithAutoEncrypt(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "Consul Agent CA")
	c := harness.NewChecked(t)
	s, a := c.AddServer("s1"), c.AddClient("c1")
	both := harness.Keys{"encrypt": harness.GossipKey, "ports": harness.Keys{"https": 8501}}
	harness.Configure(t, s, both, harness.TLSFiles, harness.VerifyKeys(true, true, true),
		harness.Keys{"bootstrap": true, "auto_encrypt": harness.Keys{"allow_tls": true}})
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
	harness.Configure(t, a, both, harness.VerifyKeys(false, true, true),
		harness.Keys{"ca_file": "ca.pem", "retry_join": []string{s.IP + ":8301"}, "auto_encrypt": harness.Keys{"tls": true}})
	harness.PutTLSFiles(t, a, nil, ca)
	harness.Must(t, c.StartAll())
	harness.Must(t, c.WaitMembers())

	const limit = "HTTPS on c1 is encrypted, but callers cannot verify the agent"
	for _, on := range []*harness.Agent{s, a} {
		harness.AwaitEncryptionStatus(t, on, 0, "Everything is strict")
		for _, command := range []string{"secure -yes", "encryption verify", "encryption status"} {
			harness.AwaitOutput(t, on, 0, limit, strings.Fields(command)...)
		}
		harness.AwaitOutput(t, on, 0, "callers cannot verify the agent", "encryption", "report")
	}
}

package identity

import (
	"fmt"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// Existing configurations with auto_encrypt: the servers have certificates that were copied to
// them, and the client agent has only the CA. It gets its certificate from the servers, even if
// they start later, and is then a member of a strict cluster.
func TestAutoEncrypt(t *testing.T) {
	t.Parallel()
	ca := harness.MustCA(t, "Consul Agent CA")
	c := harness.NewChecked(t)
	s, a := c.AddServer("s1"), c.AddClient("c1")
	gossip := harness.Keys{"encrypt": harness.GossipKey}
	harness.Configure(t, s, gossip, harness.TLSFiles, harness.VerifyKeys(true, true, true),
		harness.Keys{"bootstrap": true, "auto_encrypt": harness.Keys{"allow_tls": true}})
	harness.PutTLSFiles(t, s, harness.Issue(t, ca, "server.dc1.consul", "localhost"), ca)
	harness.Configure(t, a, gossip, harness.VerifyKeys(true, true, true),
		harness.Keys{"ca_file": "ca.pem", "retry_join": []string{s.IP + ":8301"}, "auto_encrypt": harness.Keys{"tls": true}})
	harness.PutTLSFiles(t, a, nil, ca)

	harness.Must(t, a.Launch())
	harness.WantLog(t, a, 0, `no server has issued a certificate, will try again`)
	harness.Must(t, s.Start())
	harness.Must(t, a.Ready())
	harness.Must(t, c.WaitMembers())
	harness.Await(t, "a call of the client", a.RPC)
	harness.WantLog(t, s, 0, `issued a certificate to a client agent with auto_encrypt: node=c1`)

	harness.Await(t, "the cluster to be strict", func() error {
		var status struct {
			Rows    []struct{ Node, Certificate string }
			Verdict struct{ Strict bool }
		}
		if err := s.GetJSON("/v1/operator/encryption", &status); err != nil {
			return err
		}
		if len(status.Rows) != 2 || status.Rows[0].Certificate != "client" || !status.Verdict.Strict {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})

	// Nobody gets a certificate with the name of a live member.
	thief := c.AddClient("thief")
	harness.Configure(t, thief, gossip, harness.VerifyKeys(true, true, true),
		harness.Keys{"ca_file": "ca.pem", "retry_join": []string{s.IP}, "auto_encrypt": harness.Keys{"tls": true}})
	harness.PutTLSFiles(t, thief, nil, ca)
	thief.Set(harness.Keys{"node_name": "c1"})
	harness.Must(t, thief.Launch())
	harness.WantLog(t, thief, 0, `c1.* belongs to the live member at `)
	if _, err := thief.Stop(syscall.SIGTERM); err != nil {
		t.Error(err)
	}
}

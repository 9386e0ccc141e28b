package advice

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// admitByHand starts a client whose certificate was made by hand from the CA of this server. That CA is in its ca_file.
func (on console) admitByHand(name string) console {
	on.t.Helper()
	key := advised(on.t, on.runs("keyring -list -show-keys"), `\S{43}=`)
	a := addConsole(on.t, on.c, name, harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt": key})
	a.put("ca.pem", on.clusterCAs())
	a.put("ca-key.pem", on.read("data/authority/ca-key.pem"))
	a.installs("tls cert create -client")
	a.restart()
	a.writes()
	return a
}

func (on console) clusterCAs() []byte {
	on.t.Helper()
	roots, err := on.Get("/v1/connect/ca/roots?pem")
	harness.Must(on.t, err)
	return roots
}

// killsAndSees kills agents, and waits until this agent lists them as failed.
func (on console) killsAndSees(others ...console) {
	on.t.Helper()
	for _, a := range others {
		on.says("members -status=alive", a.Addr("8301"))
		a.Kill()
		on.says("members -status=failed", a.Addr("8301"))
	}
}

// rejoinsWithToken starts an agent with a join token from server, in place of its own key and certificate.
func (on console) rejoinsWithToken(server console) {
	on.t.Helper()
	harness.Configure(on.t, on.Agent)
	on.restart("-join-token=" + harness.JoinToken(on.t, on.c, server.Agent))
	on.writes()
}

// The guide that lictor authority revoke names has the command that changes the gossip key.
func TestAdviceAfterRevocation(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.killsAndSees(s.admit("web-1"))
	known := advised(t, s.runs("keyring -list -show-keys"), `\S{43}=`)
	guide, err := os.ReadFile("../../docs/" + advised(t, s.runs("authority revoke web-1"), `Rotate the key next: see (\S+)`))
	harness.Must(t, err)
	s.says("evict -yes "+advised(t, string(guide), `\$ lictor evict -yes (\S+)`), "only the new gossip key")
	s.stopsSaying("keyring -list -show-keys", known)
}

// Two clients are down while the cluster drops its old CA.
func TestAdviceForAgentsThatMissedTheCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	member, byHand := s.admit("c1"), s.admitByHand("c2")
	s.killsAndSees(member, byHand)
	s.runs("authority rotate")
	message := s.runs("authority rotate -finish -force")

	advised(t, message, `c1.*gets a new one automatically`)
	member.restart()
	member.writes()

	advised(t, message, `c2.*loses contact with the cluster. Start it with a join token`)
	byHand.rejoinsWithToken(s)
}

// A client with a hand-made certificate is down while a server is evicted.
func TestAdviceForAgentThatMissedAnEviction(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	stolen, down := s.admit("s2"), s.admitByHand("c1")
	s.admit("s3")
	harness.AwaitVoters(t, s.Agent, 3)
	harness.MakeLeader(t, s.Agent)
	s.killsAndSees(stolen, down)
	s.says("evict -yes s2", "Give each of them a join token: c1")
	down.rejoinsWithToken(s)
	s.says("authority members", " c1 client")
	s.stopsSaying("evict -yes s2", "Give each of them a join token")
}

// One of three servers is off, and out of Raft, when another one is evicted. The stolen one is off too, as if it were blocked.
func TestAdviceForServerThatMissedAnEviction(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(s, off console, message string){
		"start it": func(_, off console, _ string) { off.restart(); off.writes() },
		"revoke it": func(s, off console, message string) {
			harness.Must(s.t, os.RemoveAll(off.DataDir()))
			s.runs(advised(s.t, message, `erase its data_dir, and run: lictor (authority revoke s2)`))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := authorityConsole(t)
			off, stolen := s.admit("s2"), s.admit("s3")
			harness.AwaitVoters(t, s.Agent, 3)
			harness.MakeLeader(t, s.Agent)
			s.killsAndSees(off)
			s.runs("force-leave s2")
			harness.AwaitVoters(t, s.Agent, 2)
			message := s.await("evict -yes s3", "exit with 2", func(status int, _ string) bool { return status == 2 })
			advised(t, message, "A quorum with server s2.* First block s3 in a firewall, and only then start s2")
			s.says("health", "An evicted machine may still have a way in: s3")
			stolen.Kill()
			follow(s, off, message)
			s.runs("evict -yes s3")
		})
	}
}

// Two machines have run from copies of one data directory.
func TestAdviceForCopyOfAnEvictedMachine(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	image := s.admit("image")
	s.killsAndSees(image)
	honest, stolen := addConsole(t, s.c, "c1"), addConsole(t, s.c, "c2")
	for _, a := range []console{honest, stolen} {
		harness.Must(t, os.CopyFS(a.DataDir(), os.DirFS(image.DataDir())))
		harness.Must(t, os.Remove(filepath.Join(a.DataDir(), "node-id")))
		a.restart()
		s.says("authority members", " "+a.Name+" client")
		s.killsAndSees(a)
	}
	message := s.says("evict -yes c2", "restart it with a join token: c1 (it has used the key")
	if strings.Contains(message, "automatically") {
		t.Errorf("evict promises that c1 comes back by itself: %s", message)
	}
	honest.rejoinsWithToken(s)
	s.stopsSaying("evict -yes c2", "shut out too")
}

// The new gossip key waits for a client that is alive, but cannot call the servers.
func TestAdviceOfUnfinishedEviction(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	stolen, cutOff := s.admit("c1"), s.admitByHand("c2")
	cutOff.put("ca.pem", harness.MustCA(t, "other").PEM)
	cutOff.restart()
	s.says("members -status=alive", cutOff.Addr("8301"))
	s.killsAndSees(stolen)
	message := s.says("evict -yes c1", "c1 is no longer in the member list")
	advised(t, message, "Until then, c1 can read gossip")
	s.says("evict -yes "+advised(t, message, `can do without it: lictor evict (-force c1)`), "only the new gossip key")
}

// The evicted machine has a certificate from the operator's CA that does not name it.
func TestAdviceForCertificateThatCannotBeRevoked(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, stolen := byHandConsoles(t)
	s.killsAndSees(stolen)
	message := s.says("evict -yes c1", "that certificate still works")
	check := "tls check -ca-file=ca.pem -cert-file=cert.pem -key-file=key.pem " + s.IP
	stolen.runs(check)

	s.runs(s.command(message, "authority import") + " ca.pem ca-key.pem")
	s.follows(message, "authority rotate")
	message = advised(t, message, "Replace the other manually created certificates, remove the old CA from every ca_file, and run .*")
	signer := s.read("data/authority/ca-key.pem")
	ca, err := tlsutil.ParseCA(signer)
	harness.Must(t, err)
	s.put("ca.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}))
	s.put("ca-key.pem", signer)
	s.installs("tls cert create -server")
	s.restart()
	s.says(s.command(message, "authority rotate"), "The cluster has dropped the old CA")

	stolen.put("ca.pem", slices.Concat(stolen.read("ca.pem"), s.read("ca.pem")))
	stolen.says(check, "does not trust our certificate's CA")
	s.admit("c2")
}

// The operator imports a CA that the agents do not know.
func TestAdviceForImportOfUnknownCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t)
	client.runs("tls ca create")
	ca := client.read("consul-agent-ca.pem")
	s.put("new.pem", ca)
	s.put("new-key.pem", client.read("consul-agent-ca-key.pem"))
	const line = "authority import new.pem new-key.pem"
	for _, a := range []console{s, client} { // the refusal stays until the last agent has the CA
		s.says(line, "add its certificate to the file in tls.internal_rpc.ca_file of every agent, and reload the agents")
		a.put("ca.pem", slices.Concat(a.read("ca.pem"), ca))
		a.runs("reload")
	}
	s.runs(line)
	s.admit("c2")
}

// The API of Consul has no settings for the CA. The command that it names shows the CA.
func TestAdviceForSettingsOfTheCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	_, err := s.Get("/v1/connect/ca/configuration")
	if err == nil {
		t.Fatal("the CA has settings of Consul")
	}
	if status := s.follows(err.Error(), "authority status"); !strings.Contains(status, "Fingerprint") {
		t.Errorf("the command shows no CA: %s", status)
	}
}

// Only the primary datacenter can delete the global token of a machine that a secondary one evicts.
func TestAdviceForTokenOfEvictedMachine(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	settings := harness.Keys{"primary_datacenter": "dc1", "acl": harness.Keys{
		"enabled": true, "default_policy": "deny", "enable_token_replication": true,
		"tokens": harness.Keys{"initial_management": harness.RootToken, "default": harness.RootToken, "replication": harness.RootToken},
	}}
	primary, secondary, stolen := addConsole(t, c, "s1", settings), addConsole(t, c, "s2", settings), addConsole(t, c, "c1", settings)
	secondary.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{primary.IP}, "retry_interval_wan": "500ms"})
	stolen.Set(harness.Keys{"datacenter": "dc2"})
	harness.Must(t, c.StartAll())
	primary.runs("kv put -datacenter=dc2 key")
	primary.runs("secure -yes")
	secondary.says("acl token list", advised(t, primary.runs("acl token create -node-identity=c1:dc2"), `AccessorID: (\S+)`))
	secondary.killsAndSees(stolen)

	const text = "The cluster still has 1 valid token for this node"
	message := secondary.says("evict -yes c1", text)
	list := primary.follows(message, "acl token list")
	accessor := advised(t, list, `.*AccessorID: (\S+) .*c1 \(Datacenter: dc2`)
	primary.runs(primary.command(message, "acl token delete") + " -accessor-id=" + accessor)
	secondary.stopsSaying("evict -yes c1", text)
}

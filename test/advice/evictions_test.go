package advice

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
)

// evictionDone is in the output of an eviction that has finished.
const evictionDone = "only the new gossip key"

func TestAdviceForUnusedJoinToken(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.admit("c1").Kill()
	s.runs("join-token create")
	message := s.says("evict -yes c1", "The unused join token")
	s.runs(advised(t, message, `lictor (join-token revoke \w+)`))
	s.runs("health")
	s.runs("evict -yes c1")
}

func TestAdviceForSharedAgentToken(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	const root, shared = " -token=" + harness.RootToken, "22222222-2222-2222-2222-222222222222"
	s := addConsole(t, c, "s1", harness.LongLease)
	s.Alone = true
	s.adds("acl.enabled = true")
	s.adds(`acl.default_policy = "deny"`)
	s.adds(`acl.tokens.initial_management = "` + harness.RootToken + `"`)
	s.restart("-authority")
	s.runs("acl token create -node-identity=c1:dc1 -node-identity=c2:dc1 -secret=" + shared + root)
	honest, stolen := addConsole(t, c, "c1"), addConsole(t, c, "c2")
	for _, a := range []console{honest, stolen} {
		a.adds("acl.enabled = true")
		a.adds(`acl.tokens.agent = "` + shared + `"`)
		a.restart("-join-token=" + strings.Fields(s.runs("join-token create" + root))[0])
		s.says("catalog nodes"+root, a.IP)
	}
	stolen.Kill()

	const evict = "evict -yes" + root + " c2"
	message := s.says(evict, "An agent token that other nodes can use too")
	secret := advised(t, s.runs("acl token create -node-identity=c1:dc1"+root), `SecretID: (\S+)`)
	honest.runs("acl set-agent-token" + root + " agent " + secret)
	s.runs(s.command(message, "acl token delete") + root + " -accessor-id=" + advised(t, message, `use too: ([0-9a-f-]{36})`))
	s.runs(evict)
	s.runs("health" + root)
}

// The service web has one token, and db has two.
func TestAdviceForTokensOfServices(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	const root = " -token=" + harness.RootToken
	s := addConsole(t, c, "s1", harness.LongLease)
	s.Alone = true
	s.adds("acl.enabled = true")
	s.adds(`acl.default_policy = "deny"`)
	s.adds(`acl.tokens.initial_management = "` + harness.RootToken + `"`)
	s.restart("-authority")
	stolen := addConsole(t, c, "c1")
	stolen.restart("-join-token=" + strings.Fields(s.runs("join-token create" + root))[0])
	s.runs("acl token create -service-identity=db" + root)
	var secrets []string
	for _, service := range []string{"web", "db"} {
		secret := advised(t, s.runs("acl token create -service-identity="+service+root), `SecretID: (\S+)`)
		stolen.runs("services register -name=" + service + " -token=" + secret)
		s.says("catalog services"+root, service)
		secrets = append(secrets, secret)
	}
	stolen.Kill()

	const evict = "evict -yes" + root + " c1"
	replace := func(message, accessor string) {
		s.runs(s.command(message, "acl token clone") + root + " -accessor-id=" + accessor)
		s.runs(s.command(message, "acl token delete") + root + " -accessor-id=" + accessor)
	}
	message := s.await(evict, "exit with 2", func(status int, _ string) bool { return status == 2 })
	s.says("health"+root, "An evicted machine may still have a way in: c1")
	replace(advised(t, message, "The ACL token .*"), advised(t, message, `The ACL token (\S+), the only one that could register web`))
	message = s.runs(evict)
	s.runs("health" + root)
	for range 2 {
		replace(message, advised(t, s.runs(evict), `(\S+) \(db\)`))
	}
	s.stopsSaying(evict, "may write the services")
	for _, secret := range secrets {
		s.says("acl token read -self -token="+secret, "ACL not found")
	}
}

// A member was renamed, and another machine has joined with its old name.
func TestAdviceForNameOfTwoMembers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	honest := s.admit("c1")
	honest.runs("leave")
	honest.Kill()
	s.runs("force-leave -prune c1")
	honest.Set(harness.Keys{"node_name": "renamed"})
	honest.restart()
	s.says("authority members", "renamed")
	stolen := addConsole(t, s.c, "c2")
	stolen.Set(harness.Keys{"node_name": "c1"})
	stolen.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent))
	s.says("members", stolen.IP)

	message := s.says("evict -yes c1", "several running members have this name")
	s.says("evict -yes "+advised(t, message, `this command with (-\w+)`)+" c1", evictionDone)
	stolen.Kill()
	honest.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent))
	honest.writes()
}

// A client has a certificate that was made by hand, and a server is evicted.
func TestAdviceForAgentWithoutRow(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(s, client console, message string) (flags string){
		"join token": func(s, client console, _ string) string {
			client.runs("leave")
			s.says("evict -yes s2", "c1 (it is down: start it, with a join token")
			client.Kill()
			harness.Configure(s.t, client.Agent)
			client.restart("-join-token=" + harness.JoinToken(s.t, s.c, s.Agent))
			client.writes()
			return ""
		},
		"evict it too": func(s, client console, _ string) string {
			client.runs("leave")
			s.says("evict -yes s2", "or evict it too")
			s.says("evict -yes c1", evictionDone)
			return ""
		},
		"force": func(s, _ console, message string) string { return advised(s.t, message, `run it with (-\w+)`) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := authorityConsole(t)
			client := addConsole(t, s.c, "c1", harness.TLSFiles, harness.VerifyKeys(true, true, true),
				harness.Keys{"encrypt": advised(t, s.runs("keyring -list -show-keys"), `\S{43}=`)})
			roots, err := s.Get("/v1/connect/ca/roots?pem")
			harness.Must(t, err)
			client.put("ca.pem", roots)
			client.put("ca-key.pem", s.read("data/authority/ca-key.pem"))
			client.installs("tls cert create -client")
			client.restart()
			client.writes()
			s.admit("s2")
			s.admit("s3")
			harness.AwaitVoters(t, s.Agent, 3)
			message := s.says("evict -yes s2", "no certificate from a new CA: c1 (its certificate was created manually: rejoin it with a join token)")
			s.says("evict -yes "+follow(s, client, message)+" s2", evictionDone)
		})
	}
}

// A server is evicted while another datacenter is down.
func TestAdviceForEvictionWithoutDatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1", harness.LongLease), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	near.runs("kv put -datacenter=dc2 key")
	near.runs("secure -yes -to=ready")
	near.runs("secure -yes")
	near.admit("s3")
	near.admit("s4")
	harness.AwaitVoters(t, near.Agent, 3)
	far.Kill()
	message := near.says("evict -yes s3", "other datacenters do not know the new CA")
	near.says("evict -yes "+advised(t, message, `run the command with (-\w+)`)+" s3", evictionDone)
	near.writes()
}

func TestAdviceForRestoredTokensOfEvictedMachine(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	const root, secret = " -token=" + harness.RootToken, "22222222-2222-2222-2222-222222222222"
	s := addConsole(t, c, "s1", harness.LongLease)
	s.Alone = true
	s.adds("acl.enabled = true")
	s.adds(`acl.tokens.initial_management = "` + harness.RootToken + `"`)
	s.restart("-authority")
	s.runs("acl token create -node-identity=c1:dc1 -secret=" + secret + root)
	stolen := addConsole(t, c, "c1")
	stolen.adds("acl.enabled = true")
	stolen.restart("-join-token=" + strings.Fields(s.runs("join-token create" + root))[0])
	s.runs("snapshot save" + root + " before.snap")
	stolen.Kill()
	s.says("evict -yes"+root+" c1", evictionDone)

	const useToken = "acl token read -self -token=" + secret
	message := s.says("snapshot restore -acl"+root+" before.snap", "these evicted machines may know them: c1.")
	s.runs(useToken)
	s.says("health"+root, "An evicted machine may still have a way in: c1")
	s.says("evict -yes"+root+" c1", "The cluster still has 1 valid token for this node")
	accessor := advised(t, s.runs(s.command(message, "acl token list")+root), `.*AccessorID: (\S+) .*c1 \(Datacenter: dc1`)
	s.runs(s.command(message, "acl token delete") + root + " -accessor-id=" + accessor)
	s.says(useToken, "ACL not found")
	s.stopsSaying("health"+root, "may still have a way in")
	s.runs("evict -yes" + root + " c1")
}

// The operator evicts a client of dc2 on a server of dc1.
func TestAdviceForMachineOfAnotherDatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1", harness.LongLease), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	stolen := addConsole(t, c, "c1")
	stolen.Set(harness.Keys{"datacenter": "dc2"})
	harness.Must(t, c.StartAll())
	stolen.runs("kv put -datacenter=dc1 key")
	near.runs("secure -yes")
	near.says("evict -yes c1", "run this command on a server of that datacenter")
	stolen.writes()
	far.says("evict -yes c1", "The certificates and join tokens of c1 are no longer valid")
}

// One of three servers with manually created certificates is evicted. The other two cannot rejoin until there is a third.
func TestAdviceForServersWithoutRow(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s1, stolenClient := byHandConsoles(t)
	stolenClient.runs("leave")
	s1.runs("authority import ca.pem ca-key.pem")
	addByHand := func(name string) console {
		s := addConsole(t, s1.c, name, harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt": harness.GossipKey})
		s.put("ca.pem", s1.read("ca.pem"))
		s.put("ca-key.pem", s1.read("ca-key.pem"))
		s.installs("tls cert create -server")
		s.restart()
		return s
	}
	s2, stolen := addByHand("s2"), addByHand("s3")
	harness.AwaitVoters(t, s1.Agent, 3)
	harness.MakeLeader(t, s1.Agent)
	stolen.Kill()
	message := s1.says("evict -yes s3", "no server to spare")
	if !strings.Contains(message, "Block port 8300") { // the revocation misses its certificate, which has no name
		t.Errorf("no advice about a firewall: %s", message)
	}

	// The operator rejoins s2 too early, and s2 names the way back.
	token := harness.JoinToken(t, s1.c, s1.Agent, "-server")
	s2.Kill()
	harness.Must(t, s2.Launch("-join-token="+token))
	s2.logs("restart it with its previous certificate and without the join token")
	s2.restart()
	s2.writes()

	s4 := addConsole(t, s1.c, "s4")
	s4.restart(s1.joinToken(message))
	harness.AwaitVoters(t, s4.Agent, 3)
	s4.says("evict -yes s3", "s2 (its certificate was created manually: rejoin it with a join token)")
	for _, s := range []console{s2, s1} {
		token := harness.JoinToken(t, s.c, s4.Agent, "-server")
		s.Kill()
		s4.says("evict -yes s3", s.Name+" (this server is down")
		harness.Configure(t, s.Agent, harness.QuickProbes)
		s.restart("-join-token=" + token)
		s.writes()
		harness.AwaitVoters(t, s4.Agent, 3)
	}
	s4.says("evict -yes s3", evictionDone)
}

// A client is evicted while another datacenter runs Consul, which cannot fetch the new gossip key.
func TestAdviceForEvictionBesideConsul(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	consul := harness.Consul(t)
	for name, follow := range map[string]func(near, far console, message string){
		"takeover": func(near, far console, message string) {
			near.says("secure", "Finish its takeover (lictor takeover)")
			far.Kill()
			far.Run("")
			far.restart()
			far.runs(far.command(message, "takeover") + " -yes")
			near.says("evict -yes c1", evictionDone)
		},
		"force": func(near, far console, _ string) {
			message := near.says("evict -yes -force c1", "delete the keyring files in data_dir/serf")
			key := advised(near.t, near.follows(message, "keyring"), `\S{43}=`)
			far.Kill()
			for _, file := range []string{"local.keyring", "remote.keyring"} {
				harness.Must(near.t, os.Remove(filepath.Join(far.Dir, "data", "serf", file)))
			}
			far.Set(harness.Keys{"encrypt": key})
			far.restart()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			near, stolen := byHandConsoles(t)
			far := console{near.c.AddServer("s2"), t, near.c}
			far.Run(consul)
			far.Set(harness.Keys{
				"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "encrypt": harness.GossipKey,
				"ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem", "verify_outgoing": true, "verify_incoming_rpc": true,
			})
			far.put("ca.pem", near.read("ca.pem"))
			far.put("ca-key.pem", near.read("ca-key.pem"))
			far.installs("tls cert create -server -dc=dc2")
			far.restart()
			near.runs("kv put -datacenter=dc2 key")
			stolen.Kill()
			follow(near, far, near.says("evict -yes c1", "dc2: it runs Consul, or its takeover is not finished"))
			near.runs("kv put -datacenter=dc2 key")
			near.says("members -wan -status=alive", far.IP)
		})
	}
}

// A Consul client uses TLS, but cannot fetch a gossip key. Either way of the advice ends with the eviction done, and the client connected.
func TestAdviceForEvictionWithAConsulClient(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	consul := harness.Consul(t)
	for name, follow := range map[string]func(s, client console){
		"replace": func(s, client console) {
			client.Kill()
			client.Run("")
			client.restart()
			s.says("evict -yes c1", evictionDone)
		},
		"force": func(s, client console) {
			message := s.says("evict -yes -force c1", "delete the keyring files in data_dir/serf")
			key := advised(s.t, s.follows(message, "keyring"), `\S{43}=`)
			client.Kill()
			harness.Must(s.t, os.Remove(filepath.Join(client.Dir, "data", "serf", "local.keyring")))
			client.Set(harness.Keys{"encrypt": key})
			client.restart()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, stolen := byHandConsoles(t)
			client := console{s.c.AddClient("c2"), t, s.c}
			client.Run(consul)
			client.Set(harness.Keys{
				"encrypt": harness.GossipKey, "ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem", "verify_outgoing": true,
			})
			client.put("ca.pem", s.read("ca.pem"))
			client.put("ca-key.pem", s.read("ca-key.pem"))
			client.installs("tls cert create -client")
			writes := func() { // Consul has no local RPC
				harness.Await(t, "a write", func() error { _, err := client.Do("PUT", "/v1/kv/key", nil); return err })
			}
			client.restart()
			writes()
			stolen.Kill()
			s.says("evict -yes c1", "c2 runs Consul, so it would not get the new gossip key. Replace it with Lictor")
			follow(s, client)
			writes()
			s.says("members -status=alive", client.IP)
		})
	}
}

// Two datacenters have exchanged their CAs by hand, as guides/datacenters.md says, and a server of one is stolen.
func TestEvictionAfterExchangingCAs(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	near := authorityConsole(t)
	stolen, other := near.admit("s2"), near.admit("s3")
	harness.AwaitVoters(t, near.Agent, 3)
	far := addConsole(t, near.c, "s4", harness.Keys{
		"datacenter": "dc2", "bootstrap": true, "encrypt": advised(t, near.runs("keyring -list-primary -show-keys"), `\S{43}=`),
	})
	far.Alone = true
	harness.Must(t, far.Start("-authority"))
	far.writes()
	giveCAs := func(from console, to ...console) {
		roots, err := from.Get("/v1/connect/ca/roots?pem=true")
		harness.Must(t, err)
		for _, s := range to {
			s.put("other-cas.pem", roots)
			s.adds(`ca_file = "other-cas.pem"`)
			s.runs("reload")
		}
	}
	giveCAs(near, far)
	giveCAs(far, near, stolen, other)
	near.runs("join -wan " + far.Addr(harness.WANPort))
	near.runs("kv put -datacenter=dc2 key")

	stolen.Kill()
	const remains = "its ca_file does not contain the new CA"
	near.says("evict -yes s2", remains)
	giveCAs(near, far)
	near.says("evict -yes s2", "The cluster has replaced its own CA") // and does not create another one
	near.runs("kv put -datacenter=dc2 key")
	far.runs("kv put -datacenter=dc1 key")
}

package advice

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/members"
	"lictor/test/harness"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// Everything that a cluster in plaintext refuses works after the command that the refusals name.
func TestAdviceToSecure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	s.follows(s.says("authority members", "The roster is empty"), "secure")
	status := advised(t, s.says("encryption verify", "To see the next step"), `next step: lictor (\w+ \w+)`)
	secure := s.command(s.says(status, "To take all steps with one command"), "secure")
	refusals := map[string]string{
		"join-token create": "the servers call each other without TLS",
		"evict -yes nobody": "the servers accept callers without a certificate",
	}
	for line, text := range refusals {
		if advice := s.command(s.says(line, text), "secure"); advice != secure {
			t.Errorf("%q advises %q, and the status advises %q", line, advice, secure)
		}
	}
	s.says(secure+" -plan", "run the same command without -plan")
	s.runs(secure + " -yes -to=ready")
	s.runs(s.command(s.says(status, "run lictor secure"), "secure") + " -yes")
	s.runs("encryption verify")
	s.says("authority members", " c1 client")
	for line, text := range refusals {
		s.stopsSaying(line, text)
	}

	const lower = "secure -yes -to=sending "
	flag := advised(t, s.says(lower, "would lower the cluster's encryption"), `-allow-[a-z-]+`)
	client.says(lower+flag, "Only a server can lower the cluster's encryption. Run the same command on a server.")
	s.runs(lower + flag)
	s.says(status, `The agents have reached "sending"`)
}

// A cluster that still accepts plaintext cannot evict a machine. The operator encrypts it, or gives up.
func TestAdviceForEvictionThatWaits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	s.runs("secure -yes -to=sending")
	client.Kill()
	const evict, waits = "evict -yes c1", "The leader will continue automatically"
	message := s.says(evict, "To abandon the eviction instead")
	node := advised(t, s.says(s.command(message, "health"), waits), `waiting for: lictor evict (\w+)`)
	s.says("evict -yes "+node, "Run lictor secure first")
	s.says("evict -yes "+advised(t, message, `command with (-\w+)`)+" c1", "Then run this command again")
	s.stopsSaying("health", waits)

	s.says(evict, waits)
	s.runs(s.command(message, "secure") + " -yes")
	s.stopsSaying("members", client.IP)
	s.runs("health")
}

// A client cannot get a new key over TLS, because its certificate names no role.
func TestAdviceForAgentWithoutRole(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t, harness.VerifyKeys(true, true, false))
	s.runs("authority import ca.pem ca-key.pem")
	client.installs("tls cert create -client -domain=example")
	client.restart()
	client.writes()
	expect.Eventually(t, "gossip to tell the server of the client's new certificate", func() bool {
		list, _ := s.MemberList(false)
		return slices.ContainsFunc(list, func(m harness.Member) bool {
			return m.Name == client.Name && members.ParseTags(m.Tags).Encryption.Role == tlsutil.RoleNone.String()
		})
	})
	s.admit("c2").Kill()
	message := s.says("evict -yes c2", "so it would not get the new gossip key")
	s.says(s.command(message, "secure")+" -yes", "trict")
	s.says("evict -yes c2", "only the new gossip key")
	client.writes()
}

// Only a server changes a cluster that encrypts already.
func TestAdviceToSecureOnServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	const line = "secure -yes -api=https"
	s.admit("c1").says(line, "only a server can change its encryption: run the command on a server")
	s.runs(line)
}

// Each way that the plan offers for a server that is down lets the cluster go on.
func TestAdviceForAgentInTheWay(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(s, down console, message string) (flags string){
		"start": func(_, down console, _ string) string { down.restart(); return "" },
		"remove": func(s, down console, message string) string {
			s.runs(advised(s.t, message, `lictor (force-leave [^)]+)`))
			return ""
		},
		"except": func(s, _ console, message string) string { return advised(s.t, message, `-except=\w+`) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			s, _, down := addConsole(t, c, "s1", harness.LongLease), addConsole(t, c, "s2", harness.LongLease), addConsole(t, c, "s3")
			harness.Must(t, c.StartAll())
			harness.AwaitVoters(t, s.Agent, 3)
			down.Kill()
			s.says("secure -plan", "Start it, remove it (lictor force-leave -prune s3), or leave it out: -except=s3")
			message := s.says("secure -yes -wait=1s", "it is down: start it, remove it")
			s.says(s.command(message, "encryption status"), "it is down: start it, remove it")
			s.says("secure -yes "+follow(s, down, message), "Strict")
		})
	}
}

// A server that has restarted does not know the clients that had failed before, except from the catalog. The cluster waits for them all
// the same, and the same ways let it go on.
func TestAdviceForClientThatGossipHasForgotten(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(s, down console, message string) (flags string){
		"start": func(_, down console, _ string) string { down.restart(); return "" },
		"remove": func(s, _ console, message string) string {
			s.runs(advised(s.t, message, `lictor (force-leave [^)]+)`))
			return ""
		},
		"except": func(s, _ console, message string) string { return advised(s.t, message, `-except=\w+`) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, down := plainConsoles(t)
			s.says("catalog nodes", " c1 ")
			down.Kill()
			s.restart()
			s.writes()
			s.stopsSaying("members", " c1 ")
			s.says("secure -plan", "Start it, remove it (lictor force-leave -prune c1), or leave it out: -except=c1")
			message := s.says("secure -yes -wait=1s", "waiting for c1: it is down: start it, remove it")
			s.says("secure -yes "+follow(s, down, message), "Strict")
			switch name {
			case "start":
				down.writes()
			case "except": // it would miss a new gossip key too
				s.runs(advised(t, s.says("keyring -rotate", "it is down, and has only the old key"), `lictor (force-leave [^)]+)`))
				s.runs("keyring -rotate")
			}
		})
	}
}

// A client with a certificate from the cluster holds up no change, even if only the catalog knows it.
func TestForgottenClientCatchesUp(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, down := plainConsoles(t)
	s.says("secure -yes", "Strict")
	s.says("authority members", " c1 ")
	down.Kill()
	s.restart()
	s.writes()
	s.stopsSaying("members", " c1 ")
	if output := s.runs("keyring -rotate"); !strings.Contains(output, "Down: c1 (client in dc1). An agent with a certificate from the cluster") {
		t.Error(output)
	}
	down.restart()
	down.writes()
}

// A client is renamed, and is down. The catalog has its former name again, and the server knows nothing else about that name. Removing
// the name must not harm the client.
func TestAdviceForFormerNameOfClient(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	s.says("catalog nodes", " c1 ")
	s.runs("snapshot save before.snap")
	client.Set(harness.Keys{"node_name": "renamed"})
	client.restart()
	s.says("authority members", "renamed")
	client.Kill()
	s.runs("snapshot restore before.snap")
	s.restart()
	s.writes()
	s.runs(advised(t, s.says("keyring -rotate", "c1: it is down, and has only the old key"), `lictor (force-leave [^)]+)`))
	s.runs("keyring -rotate")
	client.restart()
	client.writes()
	s.says("catalog nodes", " renamed ")
}

// byHandConsoles starts a strict server and client, whose certificates are from the CA in ca.pem and ca-key.pem.
func byHandConsoles(t *testing.T, settings ...harness.Keys) (server, client console) {
	c := harness.NewChecked(t)
	settings = append([]harness.Keys{harness.TLSFiles, harness.VerifyKeys(true, true, true), {"encrypt": harness.GossipKey}}, settings...)
	server, client = addConsole(t, c, "s1", settings...), addConsole(t, c, "c1", settings...)
	server.runs("tls ca create")
	for _, a := range []console{server, client} {
		a.put("ca.pem", server.read("consul-agent-ca.pem"))
		a.put("ca-key.pem", server.read("consul-agent-ca-key.pem"))
	}
	server.installs("tls cert create -server")
	client.installs("tls cert create -client")
	harness.Must(t, c.StartAll())
	client.writes()
	return server, client
}

// installs runs a command that creates a certificate from ca.pem, and copies the result to cert.pem and key.pem.
func (on console) installs(line string) {
	on.t.Helper()
	file := on.creates(line)
	on.put("cert.pem", on.read(file+".pem"))
	on.put("key.pem", on.read(file+"-key.pem"))
}

// creates runs a command that creates a certificate from ca.pem, and returns the name of its file without ".pem".
func (on console) creates(line string) string {
	on.t.Helper()
	return filepath.Base(advised(on.t, on.runs(line+" -ca=ca.pem -key=ca-key.pem"), `(\S+-\d+)\.pem`))
}

// The servers have the operator's certificates, and the cluster's CA signs only those of the clients.
func TestRotationsWithAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := ownCertificates(true)(t)
	for range 2 {
		s.runs("authority rotate")
		s.runs("authority rotate -finish")
		client.writes()
	}
}

// The clients have certificates from the cluster's CA, which no agent has to trust until lictor secure changes something.
func TestAdviceToSecureWithAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s, client := addConsole(t, c, "s1"), addConsole(t, c, "c1")
	s.runs("tls ca create")
	s.put("ca-key.pem", s.read("consul-agent-ca-key.pem"))
	for _, a := range []console{s, client} {
		a.put("ca.pem", s.read("consul-agent-ca.pem"))
	}
	s.installs("tls cert create -server")
	harness.Configure(t, s.Agent, harness.TLSFiles, harness.VerifyKeys(true, true, true),
		harness.Keys{"bootstrap": true, "encrypt": harness.GossipKey, "auto_encrypt": harness.Keys{"allow_tls": true}})
	harness.Configure(t, client.Agent, harness.VerifyKeys(false, true, true),
		harness.Keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem", "auto_encrypt": harness.Keys{"tls": true}})
	harness.Must(t, c.StartAll())
	client.writes()
	s.says("authority status", "the servers accept those clients")
	const advice = "Make the servers use the same CA"
	s.stopsSaying("secure -plan", advice) // there is nothing to do
	s.follows(s.says("secure -api -plan", advice), "authority import", "CA", "ca")
	s.stopsSaying("secure -api -plan", advice)
	s.runs("secure -api -yes")
	s.runs("authority rotate -finish")
	s.says("authority status", "2 of 2")
	client.writes()
}

// The agents trust only the operator's CA. Either way of the advice lets the cluster issue certificates.
func TestAdviceForOwnCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const refusal = "the servers do not trust the cluster's own CA"
	for name, follow := range map[string]func(s, client console, message string){
		"import": func(s, client console, message string) {
			line := s.command(message, "authority import", "CA", "ca")
			client.says(line, "Run the command on a server")
			s.runs(line)
		},
		"create": func(s, client console, message string) {
			message = s.follows(message, "authority create")
			created := s.read(advised(s.t, message, `is in (\S+)\. These agents do not trust it yet`))
			for _, a := range []console{s, client} {
				a.put("ca.pem", slices.Concat(a.read("ca.pem"), created))
				a.follows(message, "reload")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, client := byHandConsoles(t)
			follow(s, client, s.says("join-token create", refusal))
			token := s.joinToken(s.says("authority create", "All agents trust the cluster's CA"))
			newcomer := addConsole(t, s.c, "c2")
			harness.Must(t, newcomer.Start(token))
			newcomer.writes()
			client.writes()
		})
	}
}

// The servers have certificates without a role, which lictor secure must replace.
func TestAdviceToSecureWithOwnCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, kind := range map[string]string{"import": "-server -domain=example", "create": "-server -domain=example", "import for a client's certificate": "-client"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, client := byHandConsoles(t, harness.VerifyKeys(false, false, false))
			s.installs("tls cert create " + kind)
			s.restart()
			client.writes()
			const lacksRole = "its certificate is not a server certificate"
			secure := s.command(s.says("encryption status", lacksRole), "secure")
			plan := s.says(secure+" -plan", "Make the servers use the same CA")
			refusal := s.says("secure -yes", "First import the CA that signed your certificates")
			if name != "create" {
				s.follows(refusal[strings.Index(refusal, "First import"):], "authority import", "CA", "ca")
			} else {
				created := s.read(advised(t, s.follows(plan, "authority create"), `is in (\S+)\. `))
				for _, a := range []console{s, client} {
					a.put("ca.pem", slices.Concat(a.read("ca.pem"), created))
					a.runs("reload")
				}
			}
			s.runs(secure + " -yes")
			s.stopsSaying("encryption status", lacksRole)

			s.says("secure -config", "remove cert_file and key_file")
			harness.Configure(t, s.Agent, harness.Keys{"bootstrap": true, "ca_file": "ca.pem"})
			s.restart()
			client.writes()
			s.stopsSaying("secure -config", "remove cert_file and key_file")
		})
	}
}

func TestAdviceToSecureWithoutCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := addConsole(t, harness.NewChecked(t), "s1")
	file := s.adds("connect.enabled = false")
	s.restart()
	s.says("secure -yes", "connect.enabled is false: remove that setting on all servers, and restart them")
	s.put(file, nil)
	s.restart()
	s.runs("secure -yes")

	file = s.adds("verify_outgoing = false")
	s.restart()
	s.logs("so the agent treats it as true; set it to true, or remove it")
	s.put(file, nil)
	mark := s.Log().Mark()
	s.restart()
	if log := s.Log().Since(mark); strings.Contains(log, "treats it as true") {
		t.Errorf("the warning stays:\n%s", log)
	}
}

// A network area cannot use TLS before its servers have certificates.
func TestAdviceForNetworkArea(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1", harness.AreaKeys), addConsole(t, c, "s2", harness.AreaKeys)
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
	harness.Must(t, c.StartAll())
	near.runs("operator area create -peer-datacenter=dc2 -retry-join=" + far.IP)
	far.runs("operator area create -peer-datacenter=dc1 -retry-join=" + near.IP)
	near.runs("kv put -datacenter=dc2 key")
	secure := near.command(near.says("operator area update -peer-datacenter=dc2 -use-tls=true", "have no certificate or no CA"), "secure")
	near.runs(secure + " -yes")
	near.runs("operator area update -peer-datacenter=dc2 -use-tls=true")
	near.runs("kv put -datacenter=dc2 key")
}

func TestAdviceToEncryptNetworkArea(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c, ca := harness.NewChecked(t), harness.MustCA(t, "CA")
	near, far := addConsole(t, c, "s1", harness.AreaKeys, harness.TLSFiles), addConsole(t, c, "s2", harness.AreaKeys, harness.TLSFiles)
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
	for _, s := range []console{near, far} {
		harness.PutTLSFiles(t, s.Agent, harness.IssueUntil(t, ca, time.Now().AddDate(1, 0, 0), harness.RoleName(true, s.Datacenter)), ca)
	}
	harness.Must(t, c.StartAll())
	near.runs("operator area create -peer-datacenter=dc2 -retry-join=" + far.IP)
	far.runs("operator area create -peer-datacenter=dc1 -retry-join=" + near.IP)
	for _, advice := range []string{"-peer-datacenter=dc2", "-peer-datacenter=dc1"} {
		message := near.says("encryption status", "To encrypt it: lictor operator area update "+advice)
		near.follows(message[strings.Index(message, "lictor operator area update "+advice):], "operator area update")
		near.stopsSaying("encryption status", advice)
	}
	near.runs("kv put -datacenter=dc2 key")
}

// A change of the gossip key waits for a datacenter that will not come back, and that gossip has forgotten.
func TestAdviceForLostDatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1"), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	near.runs("kv put -datacenter=dc2 key")
	near.runs("secure -yes -to=ready") // dc1 is done sooner than dc2, and must still give it the key
	near.runs("secure -yes")
	far.Kill()
	near.Kill()
	harness.Must(t, os.Remove(filepath.Join(near.DataDir(), "serf", "remote.snapshot")))
	near.restart()
	message := near.says("keyring -rotate", "If it will not come back: lictor secure")
	near.runs(advised(t, message, `lictor (secure -except=\w+)`) + " -yes")
	near.runs("keyring -rotate")
}

// The operator follows the README of the kit, after the command has asked for the right CA.
func TestAdviceOfTheKit(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t, harness.VerifyKeys(false, true, true))
	client.runs("tls ca create")
	client.says("encryption kit wrong", "Create the kit with the CA that the cluster uses (-ca and -key)")
	if output := client.runs("encryption kit -ca=ca.pem -key=ca-key.pem -path=consul.d kit"); strings.Contains(output, "WARNING") {
		t.Fatal(output)
	}
	for _, step := range strings.Split(string(client.read("kit/README")), "\nStep ")[1:] {
		for _, a := range []console{s, client} {
			folder := "kit/dc1/" + a.Name + "/"
			if strings.Contains(step, "copy the tls folder") {
				harness.Must(t, os.Mkdir(filepath.Join(a.Dir, advised(t, step, `tls folder to (\S+)`)), 0o700))
				files, err := filepath.Glob(filepath.Join(client.Dir, folder, "tls/*"))
				harness.Must(t, err)
				for _, file := range files {
					a.put(advised(t, step, `tls folder to (\S+)`)+"/"+filepath.Base(file), client.read(folder+"tls/"+filepath.Base(file)))
				}
			}
			a.put(advised(t, step, `\.json to (\S+)`), client.read(folder+advised(t, step, `copy (\S+\.json)`)))
			a.follows(step, "reload")
		}
		s.says(s.command(step, `encryption \w+`), "trict")
		client.writes()
	}
	s.runs("encryption verify")
}

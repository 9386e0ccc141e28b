package advice

import (
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// One agent of a strict cluster with certificates that were made by hand has a fault.
func TestAdviceOfStatus(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const status = "encryption status"
	for name, tc := range map[string]struct {
		cause         func(s, client console)
		command, text string
		follow        func(s, client console, message string)
	}{
		"no certificate": {
			func(_, client console) {
				harness.Configure(client.t, client.Agent, harness.Keys{"encrypt": harness.GossipKey})
				client.restart()
			},
			status, "give it a certificate",
			func(_, client console, message string) {
				for key := range strings.SplitSeq(advised(client.t, message, `give it a certificate \((.*?)\)`), ", ") {
					client.adds(fmt.Sprintf("%s = %q", key, harness.TLSFiles[key]))
				}
				client.runs("reload")
			},
		},
		"no server's certificate": {
			func(s, _ console) { s.installs("tls cert create -client"); s.restart() },
			status, "give it a new one",
			func(s, _ console, message string) {
				s.installs(s.command(message, "tls cert create"))
				s.runs("reload")
			},
		},
		"another CA": {
			func(s, client console) {
				client.runs("tls ca create")
				client.put("ca.pem", client.read("consul-agent-ca.pem"))
				client.put("ca-key.pem", client.read("consul-agent-ca-key.pem"))
				client.installs("tls cert create -client")
				client.put("ca.pem", slices.Concat(client.read("ca.pem"), s.read("ca.pem")))
				client.restart()
			},
			status, "give it a certificate from the cluster's CA, and that CA in ca_file",
			func(s, client console, _ string) {
				client.put("ca.pem", s.read("ca.pem"))
				client.put("ca-key.pem", s.read("ca-key.pem"))
				client.installs("tls cert create -client")
				client.runs("reload")
			},
		},
		"host names": {
			func(_, client console) { client.adds("verify_server_hostname = false"); client.restart() },
			"secure -plan", "Set verify_server_hostname = true there, and reload",
			func(_, client console, message string) {
				client.adds(advised(client.t, message, `Set (\S+ = \w+) there`))
				client.runs("reload")
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, client := byHandConsoles(t)
			tc.cause(s, client)
			tc.follow(s, client, s.says(tc.command, tc.text))
			s.stopsSaying(tc.command, tc.text)
			client.writes()
		})
	}
}

// An agent in plaintext is down, and the others want to encrypt without it.
func TestAdviceOfStatusForAgentThatIsDown(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	client.Kill()
	s.says("encryption status -wait=ready -timeout=1s", "start it, or force-leave it")
	s.says("encryption status", "RPC plain: force-leave it if it does not come back")
	s.runs("force-leave " + client.Name)
	s.stopsSaying("encryption status", "force-leave")
	s.stopsSaying("encryption status -wait=ready -timeout=1s", "force-leave")
}

// The server encrypts its gossip before the client has the key.
func TestAdviceOfStatusForAgentWithoutKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	key := ` = "` + harness.GossipKey + `"`
	s.adds("encrypt" + key)
	s.adds("encrypt_verify_incoming = false")
	s.runs("reload")
	const text = "give it the key"
	client.adds(advised(t, s.says("encryption status", text), text+` \((\w+)\)`) + key)
	client.runs("reload")
	s.stopsSaying("encryption status", text)
	s.stopsSaying("members", "failed")
}

// An agent was left out of lictor secure, and is down.
func TestAdviceOfStatusForAgentLeftBehind(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	s.says("secure -yes -except="+client.Name, "Not strict")
	client.Kill()
	const text = "If it will not come back"
	s.runs(advised(t, s.says("encryption status", text), `lictor (force-leave -prune \w+)`))
	s.runs("encryption status")
}

// The server's certificate is from an intermediate CA, which its cert_file lacks.
func TestAdviceOfStatusForMissingIntermediate(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	root := harness.MustCA(t, "root")
	intermediate, err := root.Intermediate("intermediate", nil)
	harness.Must(t, err)
	s := addConsole(t, harness.NewChecked(t), "s1", harness.TLSFiles)
	harness.PutTLSFiles(t, s.Agent, harness.Issue(t, intermediate, "server.dc1.consul"), root)
	leaf, _ := pem.Decode(s.read("cert.pem"))
	s.put("cert.pem", pem.EncodeToMemory(leaf))
	s.restart()
	const text = "append that CA's certificate to its cert_file"
	s.says("encryption status", text)
	s.put("cert.pem", append(s.read("cert.pem"), intermediate.PEM...))
	s.runs("reload")
	s.stopsSaying("encryption status", text)
}

func TestAdviceForAgentWithoutServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	var agents []console
	for _, name := range []string{"s2", "s3", "c1"} {
		a := addConsole(t, c, name)
		a.Alone = true
		if a.Server {
			a.Set(harness.Keys{"bootstrap_expect": 2})
		}
		harness.ShortenRPCHold(a.Agent)
		agents = append(agents, a)
	}
	first, second, client := agents[0], agents[1], agents[2]
	first.restart()
	client.restart()
	join := client.command(client.says("health", "Join a cluster with"), "join", "ADDRESS", first.IP)
	client.says("kv get key", "this agent does not know any servers. Join a cluster with lictor join ADDRESS")
	client.runs(join)
	for _, line := range []string{"health", "kv get key"} {
		first.says(line, "bootstrap_expect waits for all of them. Start the others, and join them to this one.")
	}
	second.restart()
	second.runs(join)
	client.writes()
	client.runs("health")
}

// An agent is alone, because it has another gossip key than the others.
func TestAdviceForLoneAgent(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s := addConsole(t, c, "s1")
	s.restart("-authority")
	outsider := addConsole(t, c, "c1", harness.Keys{"encrypt": harness.GossipKey})
	outsider.restart()
	s.says(s.command(s.says("encryption status", "shows why they are missing"), "members"), outsider.IP)
}

func TestAdviceForServerWithoutCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := addConsole(t, harness.NewChecked(t), "s2")
	s.restart()
	s.adds(advised(t, s.says("health", "Join it to the other servers"), `For a new cluster, set (\w+)`) + " = 1")
	s.restart()
	s.runs("health")
}

func TestAdviceOfHealthForTokens(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Token(harness.RootToken)
	const root, unknown = " -token=" + harness.RootToken, "11111111-1111-1111-1111-111111111111"
	acl := harness.Keys{"primary_datacenter": "dc1", "acl": harness.Keys{
		"enabled": true, "default_policy": "allow", "tokens": harness.Keys{"initial_management": harness.RootToken},
	}}
	primary, secondary, client := addConsole(t, c, "s1", acl), addConsole(t, c, "s2", acl), addConsole(t, c, "c1", acl)
	secondary.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
	client.adds(`acl.tokens.agent = "` + unknown + `"`)
	primary.restart()
	client.restart()
	harness.Must(t, secondary.Launch())

	message := primary.says("health"+root, "Replace it with")
	client.says(client.command(message, "info")+root, "agent")
	client.runs(client.command(message, "acl set-agent-token") + root + " agent " + harness.RootToken)
	primary.runs("health" + root)

	secondary.adds(advised(t, secondary.says("health", "Join the servers in dc1"), `with (retry_\w+)`) + ` = ["` + primary.IP + `"]`)
	secondary.restart()
	message = secondary.says("health"+root, "Give each server a token from dc1")
	secondary.runs(secondary.command(message, "acl set-agent-token") + root + " " + advised(t, message, `set-agent-token (\w+)`) + " " + harness.RootToken)
	secondary.runs("health" + root)
}

// A command cannot connect to the HTTPS API. Each message leads to the next one, until the command works.
func TestAdviceForHTTPS(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, _ := byHandConsoles(t, harness.Keys{"ports": harness.Keys{"https": 8501}})
	const flag = `(-[a-z-]+)`
	get := func(flags string) string { return "kv get -http-addr=" + flags + " key" }
	address := s.Addr(harness.HTTPSPort)
	flags := advised(t, s.says(get(address), "serves HTTPS"), `Use an (\S+) address,`) + address
	message := s.says(get(flags), "Set -tls-server-name to a name in the certificate")
	named := flags + " " + advised(t, message, "Set "+flag+" to a name") + "=localhost"
	ca := " " + advised(t, s.says(get(named), "signed by an unknown CA"), "certificate file with "+flag) + "=ca.pem"
	refusal := s.says(get(named+ca), "If it has verify_incoming set")
	identity := func(file, key string) string {
		return fmt.Sprintf(" %s=%s %s=%s", advised(t, refusal, "its CA with "+flag), file, advised(t, refusal, "and "+flag), key)
	}
	file := s.creates("tls cert create -client")
	client := identity(file+".pem", file+"-key.pem")
	s.runs(get(named + ca + client))

	s.installs(s.command(message, "tls cert create"))
	s.runs("reload")
	s.runs(get(flags + ca + client))

	expired, err := tlsutil.IssueCertificate(&tlsutil.Pair{Cert: s.read("ca.pem"), Key: s.read("ca-key.pem")},
		tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Lifetime: 5 * time.Second})
	harness.Must(t, err)
	s.put("cert.pem", expired.Cert)
	s.put("key.pem", expired.Key)
	s.restart()
	message = s.says(get(named+ca+client), "If it has expired, renew it")
	s.runs(s.command(message, "tls cert renew") + " -ca=ca.pem -key=ca-key.pem cert.pem")
	s.follows(message, "reload")
	s.runs(get(named + ca + client))

	s.runs("authority import ca.pem ca-key.pem")
	const create = "join-token create -http-addr="
	file = s.creates(s.command(s.says(create+named+ca+client, "needs an operator certificate"), "tls cert create"))
	s.runs(create + named + ca + identity(file+".pem", file+"-key.pem"))
}

// devConsole adds a -dev agent.
func devConsole(t *testing.T, c *harness.Cluster, name string) console {
	a := addConsole(t, c, name)
	a.Bare = true
	harness.Must(t, os.MkdirAll(a.Dir, 0o700))
	a.Flags("-dev", "-bind="+a.IP, "-client="+a.IP, "-node="+a.Name)
	return a
}

func TestAdviceForDevAgents(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	first, second := devConsole(t, c, "s1"), devConsole(t, c, "s2")
	const variable = `LICTOR_DEV_\w+=\w+`
	first.restart()
	harness.Must(t, second.Launch("-retry-join="+first.IP, "-retry-join-wan="+first.IP))
	message := second.logs("Start it with -join-token")
	second.restart("-retry-join="+first.IP, first.joinToken(message))
	second.writes()
	first.says("members", second.IP)

	for _, a := range []console{first, second} {
		a.Env(advised(t, message, variable))
	}
	first.restart()
	second.restart("-retry-join=" + first.IP)
	first.says("operator raft list-peers", second.Name)

	remote := devConsole(t, c, "s3")
	remote.Env(advised(t, second.logs("so it cannot federate"), variable))
	remote.restart("-datacenter=dc2", "-retry-join-wan="+first.IP)
	first.runs("kv put -datacenter=dc2 key")
	remote.Kill()
	second.Kill()

	first.Env(advised(t, first.says("secure -yes", "a -dev agent cannot store keys"), variable))
	first.restart()
	first.runs("encryption verify")
}

package advice

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file has agents and callers that do not fit into their cluster.

func TestAdviceOfTLSCheckWithAutoEncrypt(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t)
	client.put("auto.hcl", fmt.Appendf(nil, `data_dir = "data" bind_addr = %q ca_file = "ca.pem" retry_join = [%q] auto_encrypt { tls = true }`,
		client.IP, s.IP))
	const check = "tls check -config-file=auto.hcl "
	message := client.says(check+s.IP, "this command does not request one")
	client.runs(fmt.Sprintf("%s%s=cert.pem %s=key.pem %s", check, advised(t, message, `Pass (-\S+)`), advised(t, message, `and (-\S+),`), s.IP))
}

// The server cannot know why a client refuses it. The command that it names for the client does.
func TestAdviceOfRefusedServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t)
	client.put("ca.pem", harness.MustCA(t, "other").PEM)
	client.restart()
	message := s.logs("run lictor encryption status on the peer, which shows the cause and the fix")
	client.says(client.command(message, "encryption status"), "if that CA is yours, add it to ca_file there")
	client.put("ca.pem", slices.Concat(client.read("ca.pem"), s.read("ca.pem")))
	client.runs("reload")
	client.writes()
}

// A caller has a client's certificate, but not the gossip key.
func TestAdviceForCallerWithoutGossipKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	s, _ := issuingConsole(t, ca)
	s.writes()
	install := &wire.KeyringRequest{Operation: wire.KeyringInstall, Key: secondKey}
	err := harness.CallServer(t, harness.DialAs(t, ca, "client.dc1.consul"), harness.RPCTarget(s.Agent),
		wire.MethodInternalKeyringOperation, install, &wire.KeyringResponses{})
	advised(t, fmt.Sprint(err), "did not prove that it has one of them; run the command on a server")
	s.runs("keyring -install=" + secondKey)
	awaitKeyring(t, []*harness.Agent{s.Agent}, firstKey, secondKey)
}

// An agent of Consul forwards a request for /v1/acl/create.
func TestAdviceForLegacyACLAPI(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	ca := harness.MustCA(t, "CA")
	s, _ := issuingConsole(t, ca, denyingACLs())
	s.writes()
	err := harness.CallServer(t, harness.DialAs(t, ca, "client.dc1.consul"), harness.RPCTarget(s.Agent),
		wire.MethodACLApply, map[string]any{"Datacenter": "dc1", "Op": "set", "Token": harness.RootToken}, new(string))
	message := fmt.Sprint(err)
	_, err = s.Do("PUT", advised(t, message, `and (/v1/\S+),`), []byte(`{"Name": "app", "Rules": "key_prefix \"\" { policy = \"read\" }"}`))
	harness.Must(t, err)
	token, err := s.Do("PUT", advised(t, message, `use (/v1/\S+)`), []byte(`{"Policies": [{"Name": "app"}]}`))
	harness.Must(t, err)
	s.says("kv get -token="+advised(t, string(token), `"SecretID": ?"([^"]+)`)+" key", "value")
}

// The operator has replaced the cluster with a new one, and an old member goes on running.
func TestAdviceForMemberOfReplacedCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	s.Kill()
	harness.Must(t, os.RemoveAll(s.DataDir()))
	s.restart("-authority")
	s.writes()
	client.restart()
	client.restart(s.joinToken(client.logs("If that server is yours, and is not about to restore a snapshot.*")))
	client.writes()
}

func TestAdviceForTwoClusters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	stays, goes := addConsole(t, c, "s1"), addConsole(t, c, "s2")
	for _, s := range []console{stays, goes} {
		harness.Configure(t, s.Agent, harness.Keys{"bootstrap_expect": 1})
		s.Alone = true
		s.restart()
		s.runs("kv put owner " + s.Name)
		harness.AwaitIdentity(t, s.Agent)
	}
	goes.runs("join " + stays.IP)
	const text = "The two clusters share no data"
	folder := advised(t, goes.logs(text+".*"), `stop its servers, move their data_dir/(\S+) away, and start them`)
	stays.says("health", text)
	goes.stop()
	harness.Must(t, os.Rename(filepath.Join(goes.DataDir(), folder), filepath.Join(goes.Dir, "moved")))
	goes.restart()
	goes.says("kv get owner", stays.Name)
	stays.stopsSaying("health", text)
}

// The only server is lost, and a new one has another name and another address. The client waits for its own cluster.
func TestAdviceForClientsOfALostCluster(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, hasSnapshot := range []bool{true, false} {
		t.Run(fmt.Sprint("with a snapshot: ", hasSnapshot), func(t *testing.T) {
			t.Parallel()
			lost, client := plainConsoles(t)
			harness.AwaitIdentity(t, lost.Agent)
			harness.Await(t, "the client to record its cluster", func() error {
				if b, err := os.ReadFile(filepath.Join(client.DataDir(), "serf", "cluster.json")); !bytes.Contains(b, []byte(`"Cluster"`)) {
					return fmt.Errorf("the file contains %q (%v)", b, err)
				}
				return nil
			})
			snapshot := filepath.Join(lost.Dir, "cluster.snap")
			lost.runs("snapshot save " + snapshot)
			lost.Kill()

			s := addConsole(t, lost.c, "s2", harness.Keys{"bootstrap_expect": 1})
			s.Alone = true
			s.restart()
			s.runs("join " + client.IP)
			const text = "c1 ignores these servers"
			message := s.says("health", text)
			if hasSnapshot {
				s.follows(message, "snapshot restore", "FILE", snapshot)
			} else {
				client.Kill()
				file := advised(t, message, `stop c1, delete data_dir/(\S+),`)
				harness.Must(t, os.Remove(filepath.Join(client.DataDir(), file)))
				client.restart("-retry-join=" + s.IP)
			}
			client.writes()
			s.stopsSaying("health", text)
		})
	}
}

// The agents have the same two keys, but encrypt with different ones.
func TestAdviceOfTheKitAboutKeys(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t)
	s.runs("keyring -install=" + secondKey)
	client.stop()
	client.put("data/serf/local.keyring", fmt.Appendf(nil, "[%q, %q]", secondKey, firstKey))
	client.restart()
	const kit = "encryption kit -ca=ca.pem -key=ca-key.pem "
	message := s.says(kit+"kit", "give them the same key first")
	s.says(s.command(message, "encryption status"), advised(t, message, `different gossip keys \((\w+)`))
	s.runs("keyring -use=" + firstKey)
	s.runs(kit + "second-kit") // the first call may have succeeded before the client was back
}

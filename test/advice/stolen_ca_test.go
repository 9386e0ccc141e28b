package advice

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// evictsAtOnce evicts a node that is down, and checks that the command has not waited for renewals in vain, which takes 90 seconds.
func (on console) evictsAtOnce(node string) string {
	on.t.Helper()
	began := time.Now()
	output := on.says("evict -yes "+node, evictionDone)
	if took := time.Since(began); took > 80*time.Second {
		on.t.Errorf("the eviction took %s: %s", took, output)
	}
	return output
}

// Members have a ca_file with the CA whose key an evicted server knows. They follow the cluster to its new CA, and the command names them.
func TestAdviceForMemberWithStolenCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, test := range map[string]struct {
		owners     []string // of a ca_file
		hasOtherCA bool
	}{
		"a client":              {owners: []string{"c1"}},
		"a follower":            {owners: []string{"s3"}},
		"all agents":            {owners: []string{"s1", "s3", "c1"}},
		"all, with a second CA": {owners: []string{"s1", "s3", "c1"}, hasOtherCA: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := authorityConsole(t)
			stolen, agents := s.admit("s2"), []console{s, s.admit("s3"), s.admit("c1")}
			owners := slices.DeleteFunc(slices.Clone(agents), func(a console) bool { return !slices.Contains(test.owners, a.Name) })
			var otherCA []byte
			if test.hasOtherCA {
				otherCA = harness.MustCA(t, "other").PEM
			}
			var setting string
			for _, a := range owners {
				a.put("ca.pem", slices.Concat(s.clusterCAs(), otherCA))
				setting = a.adds(`ca_file = "ca.pem"`)
				a.runs("reload")
			}
			harness.AwaitVoters(t, s.Agent, 3)
			harness.MakeLeader(t, s.Agent)
			s.killsAndSees(stolen)

			message := s.evictsAtOnce("s2")
			advised(t, message, "remove the old CA from that file and reload the agent. If the file contains no other CA, remove the ca_file setting")
			if isServer := owners[0].Server; isServer != strings.Contains(message, "The key of the new CA, which the servers shared") {
				t.Errorf("a server accepts the stolen CA: %t. The output: %s", isServer, message)
			}
			for _, a := range owners {
				advised(t, message, a.Name+` \(its ca_file has the old CA\)`)
			}
			agents[2].restart()
			for _, a := range agents {
				a.writes()
			}

			for _, a := range owners {
				if test.hasOtherCA {
					a.put("ca.pem", otherCA)
				} else {
					a.put(setting, nil)
				}
				a.runs("reload")
			}
			if test.hasOtherCA { // the exit status stays 2, because that CA may have signed a certificate of the machine
				s.stopsSaying("evict -yes s2", "still had the old CA")
			} else {
				s.runs("evict -yes s2")
			}
			for _, a := range agents {
				a.writes()
			}
			s.runs("health")
		})
	}
}

// Two datacenters have the same CA, and one of them evicts a server.
func TestAdviceForCAOfTwoDatacenters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1", harness.LongLease), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	near.runs("kv put -datacenter=dc2 key")
	near.runs("secure -yes")
	far.put("ca.pem", near.clusterCAs())
	far.put("ca-key.pem", near.read("data/authority/ca-key.pem"))
	far.runs("authority import ca.pem ca-key.pem")
	far.runs("authority rotate -finish")
	stolen := near.admit("s3")
	near.admit("s4")
	harness.AwaitVoters(t, near.Agent, 3)
	harness.MakeLeader(t, near.Agent)
	near.killsAndSees(stolen)

	message := near.evictsAtOnce("s3")
	advised(t, message, `s1 \(another datacenter still uses the old CA\)`)
	rotate := advised(t, message, `datacenter dc2 still uses: run lictor (authority rotate) there, and then with -finish`)
	far.runs(rotate)
	far.runs(rotate + " -finish")
	near.runs("evict -yes s3")
	near.runs("kv put -datacenter=dc2 key")
}

// A member with a ca_file is down while the cluster changes its CA for an eviction.
func TestMemberWithCAFileCatchesUp(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	stolen, client := s.admit("s2"), s.admit("c1")
	s.admit("s3")
	client.put("ca.pem", s.clusterCAs())
	client.adds(`ca_file = "ca.pem"`)
	client.runs("reload")
	harness.AwaitVoters(t, s.Agent, 3)
	harness.MakeLeader(t, s.Agent)
	s.killsAndSees(stolen, client)
	const isDown = "These members are down, and will get a new certificate automatically"
	advised(t, s.evictsAtOnce("s2"), isDown+".*: c1")
	client.restart()
	client.writes()
	s.stopsSaying("evict -yes s2", isDown)
}

// The eviction of a server stays open, because a client accepts the old CA. Until it has finished, the thief may learn new tokens too.
func TestAdviceForTokensOfUnfinishedEviction(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	acl := harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "allow"}}
	s := addConsole(t, c, "s1", harness.LongLease, acl)
	s.Alone = true
	s.restart("-authority")
	management := s.runs("acl bootstrap")
	root := " -token=" + advised(t, management, `SecretID: (\S+)`)
	admit := func(name string) console {
		a := addConsole(t, c, name, harness.LongLease, acl)
		a.restart("-join-token=" + strings.Fields(s.runs(fmt.Sprint("join-token create", root, " -server=", a.Server)))[0])
		a.writes()
		return a
	}
	stolen, client := admit("s2"), admit("c1")
	admit("s3")
	client.put("ca.pem", s.clusterCAs())
	setting := client.adds(`ca_file = "ca.pem"`)
	client.runs("reload")
	harness.AwaitVoters(t, s.Agent, 3)
	harness.MakeLeader(t, s.Agent)
	s.killsAndSees(stolen)
	message := s.says("evict -yes"+root+" s2", "knows the secrets of all tokens. When the eviction has finished, replace them")
	client.put(setting, nil)
	client.runs("reload")
	s.stopsSaying("health"+root, "An eviction is not finished")

	list := s.runs(s.command(message, "acl token list") + root)
	old := " -accessor-id=" + advised(t, list, advised(t, management, `AccessorID: (\S+)`))
	root = " -token=" + advised(t, s.runs("acl token clone"+root+old), `SecretID: (\S+)`)
	s.runs("acl token delete" + root + old)
	s.runs("evict -yes" + root + " s2")
}

// The agents of a cluster with manually created certificates get certificates from the cluster. Their files still have the old CA, and a
// gossip key that a rotation has removed.
func TestAdviceForOldSecretsInFiles(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t, harness.LongLease)
	second := addConsole(t, s.c, "s2", harness.TLSFiles, harness.VerifyKeys(true, true, true), harness.Keys{"encrypt": harness.GossipKey})
	second.put("ca.pem", s.read("ca.pem"))
	s.runs("keyring -rotate")
	s.runs("authority import ca.pem ca-key.pem")
	for a, flags := range map[*console][]string{&client: nil, &second: {"-server"}} {
		harness.Configure(t, a.Agent, harness.Keys{"ca_file": "ca.pem", "encrypt": harness.GossipKey})
		a.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent, flags...))
		a.writes()
		if keys := a.runs("keyring -list -show-keys"); strings.Contains(keys, harness.GossipKey) {
			t.Errorf("%s has gone back to the removed key:\n%s", a.Name, keys)
		}
	}
	harness.AwaitVoters(t, s.Agent, 2)
	s.runs("leave")

	second.says("authority rotate", "The cluster has a new CA")
	message := second.says("authority rotate -finish", "still accept it because it is in their ca_file: c1 s2")
	advised(t, message, "Replace it with the new CA in that file, and reload each agent")
	second.says("authority rotate -finish", "make sure that the old CA is no longer in it")
	check := "tls check -ca-file=both.pem -cert-file=cert.pem -key-file=key.pem " + second.IP
	client.put("both.pem", append(client.read("ca.pem"), second.clusterCAs()...))
	client.says(check, "Our certificate: accepted")
	for _, a := range []console{client, second} {
		a.put("ca.pem", second.clusterCAs())
		a.runs("reload")
	}
	client.stopsSaying(check, "Our certificate: accepted")
	client.writes()
}

// Another datacenter accepts the manually created certificate of an evicted server.
func TestEvictedServerWithOwnCertificateIsAWayIntoOtherDatacenters(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	for _, name := range []string{"s1", "s2", "s3"} {
		c.AddServer(name).Set(harness.Keys{"bootstrap_expect": 3})
	}
	far := c.AddServer("far")
	far.Datacenter = "dc2"
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{c.IP(1)}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.Strict(harness.MustCA(t, "CA"), harness.LongLease))
	harness.Must(t, c.StartAll())
	s, stolen := console{Agent: c.Agents()[0], t: t, c: c}, console{Agent: c.Agents()[2], t: t, c: c}
	harness.AwaitVoters(t, s.Agent, 3)
	harness.MakeLeader(t, s.Agent)
	s.runs("kv put -datacenter=dc2 key")
	s.killsAndSees(stolen)
	s.says("evict -yes s3", "other datacenters do not learn of revocations (dc2)")
}

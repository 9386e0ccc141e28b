package advice

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/tlsutil"
)

func TestAdviceOfStatusForExpiredCertificate(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t)
	expired, err := tlsutil.IssueCertificate(&tlsutil.Pair{Cert: s.read("ca.pem"), Key: s.read("ca-key.pem")},
		tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Lifetime: time.Second})
	harness.Must(t, err)
	client.put("cert.pem", expired.Cert)
	client.put("key.pem", expired.Key)
	client.restart()
	const text = "renew it (lictor tls cert renew)"
	client.runs(client.command(s.says("encryption status", text), "tls cert renew") + " -ca=ca.pem -key=ca-key.pem cert.pem")
	client.runs("reload")
	s.stopsSaying("encryption status", text)
	client.writes()
}

func TestAdviceOfVerifyForOnlyMember(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	client.Kill()
	const text = "which sees no other live member"
	s.says(s.command(s.says("encryption verify", text), "members"), client.Addr(harness.LANPort)+" failed")
	client.restart()
	s.stopsSaying("encryption verify", text)
}

// stalledSecure starts four servers in plaintext. lictor secure has begun, and waits for s3, which is down.
func stalledSecure(t *testing.T) (s, down, spare console) {
	c := harness.NewChecked(t)
	add := func(name string) console { return addConsole(t, c, name, harness.LongLease) }
	s, _, down, spare = add("s1"), add("s2"), add("s3"), add("s4")
	harness.Must(t, c.StartAll())
	harness.AwaitVoters(t, s.Agent, 4)
	down.Kill()
	s.says("secure -plan", "-except=s3")
	s.says("secure -yes -wait=1s", "it is down: start it")
	return s, down, spare
}

func TestAdviceForAgentThatHasLeft(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, follow := range map[string]func(s, left console, message string) (flags string){
		"start": func(_, left console, _ string) string { left.restart(); return "" },
		"remove": func(s, _ console, message string) string {
			s.runs(advised(s.t, message, `lictor (force-leave -prune s4)`))
			return ""
		},
		"except": func(s, _ console, message string) string { return advised(s.t, message, `-except=s4`) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, down, left := stalledSecure(t)
			left.runs("leave")
			flags := follow(s, left, s.says("encryption status", "it left during the encryption change"))
			down.restart()
			s.says("secure -yes "+flags, "Strict")
		})
	}
}

func TestAdviceForServerThatJoinsDuringSecure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, down, _ := stalledSecure(t)
	late := addConsole(t, s.c, "s5", harness.LongLease)
	late.restart()
	s.says("members", late.IP)
	down.restart()
	secure := s.command(s.says("encryption status", "was not in the cluster when lictor secure began"), "secure")
	s.says(secure+" -plan", late.Name)
	s.runs(secure + " -yes")
	late.writes()
}

// A strict cluster turns on HTTPS, and waits for a client whose port is in use.
func TestAdviceToFinishSecure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	busy := harness.Listen(t, s.admit("c1").Addr(harness.HTTPSPort))
	s.admit("c2").Kill()
	s.says("secure -yes -api=https -wait=1s", "no progress")

	const text = "the cluster is changing its encryption: finish that first"
	secure := s.command(s.says("keyring -rotate", text), "secure")
	s.says("evict -yes c2", text+" (lictor "+secure+")")
	harness.Must(t, busy.Close())
	s.runs(secure + " -yes")
	s.says("evict -yes c2", evictionDone)
	s.runs("keyring -rotate")
}

// The server trusts the cluster's CA, and a client without a certificate trusts only the operator's.
func TestAdviceForClientWithOtherCAFile(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := byHandConsoles(t, harness.VerifyKeys(false, false, false))
	harness.Configure(t, client.Agent, harness.Keys{"ca_file": "ca.pem", "encrypt": harness.GossipKey})
	client.restart()
	trust := func(a console, output string) {
		a.put("ca.pem", slices.Concat(a.read("ca.pem"), s.read(advised(t, output, `is in (\S+)\. `))))
		a.runs("reload")
	}
	trust(s, s.runs("authority create"))
	trust(client, s.follows(s.says("secure -yes", "c1 does not trust the cluster's CA, and would refuse"), "authority create"))
	s.runs("secure -yes")
	client.writes()
}

// A client without retry_join was down during lictor secure.
func TestAdviceForClientLeftBehind(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s, client := addConsole(t, c, "s1"), addConsole(t, c, "c1")
	client.Alone = true
	s.restart()
	client.restart()
	client.runs("join " + s.IP)
	client.writes()
	client.Kill()
	s.says("members", "failed")
	s.says("secure -yes", "Strict")
	client.restart()
	client.says("join "+s.IP, "Failed to join")
	client.adds(fmt.Sprintf("%s = [%q]", advised(t, client.logs("it knows no server"), `add one to (\w+)`), s.IP))
	client.restart()
	client.writes()
}

// The server encrypts its gossip, and more clients lack the key than the output of the reload names.
func TestAdviceForEarlyStep(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s := addConsole(t, c, "s1")
	var clients []console
	for i := range 6 {
		clients = append(clients, addConsole(t, c, fmt.Sprint("c", i+1)))
	}
	harness.Must(t, c.StartAll())
	harness.Must(t, c.WaitMembers())
	const key = `encrypt = "` + harness.GossipKey + `"`
	s.adds(key)
	s.adds("encrypt_verify_incoming = false")
	status := advised(t, s.runs("reload"), `too early for 1 more agent: run lictor (\w+ \w+)`)
	s.says(status, "c6")
	s.says(status, "give it the key")
	for _, client := range clients {
		client.adds(key)
		client.runs("reload")
	}
	s.stopsSaying(status, "give it the key")
	s.stopsSaying("members", "failed")
}

// The gossip key is due in a cluster whose RPC is in plaintext.
func TestAdviceForDueGossipKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := addConsole(t, harness.NewChecked(t), "s1", harness.Keys{"encrypt": harness.GossipKey, "encrypt_rotate_interval": "1h"})
	restartWithOldKey := func() {
		s.Kill()
		old := time.Now().Add(-2 * time.Hour)
		harness.Must(t, os.Chtimes(filepath.Join(s.DataDir(), "serf", "local.keyring"), old, old))
		s.restart()
	}
	s.restart()
	s.writes()
	restartWithOldKey()
	const cause, overdue = "not all agents can get a new key over TLS", "The rotation of the gossip key is overdue"
	s.logs(cause)
	s.says("health", cause)
	notice := s.runs("health") // a notice does not change the exit status
	advised(t, notice, overdue)
	s.runs(s.command(notice, "secure") + " -yes")
	const list = "keyring -list -show-keys"
	key := advised(t, s.runs(list), `\S{43}=`)
	restartWithOldKey()
	s.stopsSaying(list, key)
	s.stopsSaying("health", overdue)
}

// A follower in plaintext forwards a command that the leader accepts only from a caller with a certificate.
func TestAdviceForServerWithoutCertificate(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	leader, _ := byHandConsoles(t, harness.VerifyKeys(false, false, false), harness.LongLease)
	leader.runs("authority import ca.pem ca-key.pem")
	follower := addConsole(t, leader.c, "s2", harness.LongLease, harness.Keys{"encrypt": harness.GossipKey})
	follower.restart()
	harness.AwaitVoters(t, leader.Agent, 2)
	message := follower.says("authority revoke web1", "known only by its address")
	follower.says(follower.command(message, "operator raft list-peers"), leader.Addr(harness.RPCPort)+" leader")
	leader.runs("authority revoke web1")
	follower.runs(follower.command(message, "secure") + " -yes")
	follower.runs("authority revoke web2")
}

// The data directory of a client says that it is a step ahead of the cluster.
func TestAdviceForAgentAheadOfPlan(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	s.runs("secure -yes -to=ready")
	client.Kill()
	const file, text = "data/authority/member.json", "does not lower its encryption without a command"
	client.put(file, bytes.Replace(client.read(file), []byte(`"cluster_step": "ready"`), []byte(`"cluster_step": "sending"`), 1))
	client.restart()
	s.runs(s.command(client.logs(text), "secure") + " -yes")
	client.says("encryption status", `The agents have reached "sending"`)
	mark := client.Log().Mark()
	client.restart()
	client.writes()
	if log := client.Log().Since(mark); strings.Contains(log, text) {
		t.Errorf("the warning stays:\n%s", log)
	}
}

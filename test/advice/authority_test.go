package advice

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
)

// One message leads to the next, from an empty list of join tokens to a new member.
func TestAdviceOfJoinTokenCommands(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	created := s.follows(s.says("join-token list", "There are no join tokens"), "join-token create")
	token, id := strings.Fields(created)[0], advised(t, created, `join-token revoke (\w+)`)
	for line, text := range map[string]string{
		"join-token revoke web": "This is not the ID of a join token",
		"authority status":      "join-token list",
	} {
		s.says(s.command(s.says(line, text), "join-token list"), id)
	}

	a := addConsole(t, s.c, "c1")
	a.Bare = true
	a.put("token", []byte(token))
	a.Flags("-bind="+a.IP, "-client="+a.IP, "-node="+a.Name)
	harness.Must(t, a.Start(advisedCommand(t, created, "agent", "FILE", "token", "DIR", "data")[1:]...))
	a.writes()

	created = s.runs("join-token create")
	token = strings.Fields(created)[0]
	b := addConsole(t, s.c, "c2")
	harness.Must(t, b.Start(advised(t, s.says("join "+token, "this is a join token, not an address"), `with (-[a-z-]+)`)+"="+token))
	b.writes()

	created = s.runs("join-token create")
	s.says("join-token revoke", "Specify the ID of one join token")
	s.runs(advised(t, created, `To revoke the token: lictor (join-token revoke \w+)`))
	late := addConsole(t, s.c, "c3")
	harness.Must(t, late.Launch("-join-token="+strings.Fields(created)[0]))
	if status, err := late.Wait(); status != 1 {
		t.Errorf("with a revoked token: exit status %d, %v", status, err)
	}
}

func TestAdviceForChangeOfCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	rotated := s.runs("authority rotate")
	s.follows(s.says(s.command(rotated, "authority status"), "To drop it now"), "authority rotate")
	s.stopsSaying("authority status", "The CA is being rotated")
	client.writes()

	s.follows(s.says("authority rotate", "the cluster already has several old CAs"), "authority rotate")
	rotated = s.runs("authority rotate")

	// The file and the snapshot that the command asks for are enough to issue certificates on a new disk.
	key := advised(t, rotated, `DATA_DIR(/\S+)`)
	saved := s.read("data" + key)
	s.follows(rotated, "snapshot save", "FILE", "saved.snap")
	client.Kill()
	s.Kill()
	harness.Must(t, os.RemoveAll(s.DataDir()))
	s.restart("-authority")
	s.put("saved.pem", saved)
	s.runs("snapshot restore saved.snap")
	s.runs("authority import saved.pem saved.pem")
	s.admit("c2")
}

// An agent with a certificate that was made by hand keeps the cluster from dropping the old CA.
func TestAdviceForAgentWithOldCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := addConsole(t, s.c, "c1", harness.TLSFiles, harness.VerifyKeys(true, true, true),
		harness.Keys{"encrypt": advised(t, s.runs("keyring -list -show-keys"), `\S{43}=`)})
	ca := s.read("data/authority/ca-key.pem")
	roots, err := s.Get("/v1/connect/ca/roots?pem")
	harness.Must(t, err)
	client.put("ca.pem", roots)
	client.put("ca-key.pem", ca)
	client.installs("tls cert create -client")
	client.restart()
	client.writes()
	s.runs("authority rotate")
	refusal := s.says("authority rotate -finish", "c1 (its certificate is from another CA)")
	s.says("authority rotate -finish "+advised(t, refusal, `With (-force), all listed agents`), "The cluster has dropped the old CA")

	message := s.says("encryption status", "start it with a join token")
	client.Kill()
	harness.Configure(t, client.Agent)
	client.restart(s.joinToken(message))
	client.writes()
	s.runs("encryption status")
}

func TestAdviceForRevocation(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s2, client := s.admit("s2"), s.admit("c1")
	s.admit("s3")
	harness.AwaitVoters(t, s.Agent, 3)
	for line, text := range map[string]string{"authority revoke c": "check the spelling", "evict -dry-run c": "check the spelling"} {
		s.says(s.command(s.says(line, text), "members"), client.IP)
	}
	harness.MakeLeader(t, s.Agent)
	s.follows(s.says("authority revoke s1", "would revoke its own certificate"), "operator raft transfer-leader")
	s2.runs("authority revoke s1")
	client.writes()
}

func TestAdviceForEvictedClient(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	honest := s.admit("c1")
	stolen := addConsole(t, s.c, "c2")
	stolen.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent, "-uses=5"))
	stolen.writes()
	const evict = "evict -yes c2"
	honest.says(evict, "Only a server can evict a machine. Run the same command on a server.")
	stolen.Kill()
	evicted := s.says(evict, "Create new ones for your other machines")
	s.admit("c3")
	s.stopsSaying("members", stolen.Name)
	s.follows(evicted, "snapshot save", "FILE", "saved.snap")

	harness.Must(t, stolen.Launch())
	stolen.logs("(?i)(revoked|evicted).*join token")
	stolen.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent))
	stolen.writes()
}

func TestAdviceForEvictedServer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	stolen := s.admit("s2")
	harness.AwaitVoters(t, s.Agent, 2)
	s.says("evict -yes s1", "a server cannot evict itself: run the command on another server")
	stolen.runs("evict -yes s1")
	s.Kill()
	stolen.writes()

	s = stolen
	unknown := s.says("evict -yes old", "If it was once a server of dc1, it holds the CA key")
	before := s.read("data/authority/ca-key.pem")
	s.follows(unknown, "authority rotate")
	if string(s.read("data/authority/ca-key.pem")) == string(before) {
		t.Error("the CA has the same key")
	}
}

// A client is down while the cluster begins to encrypt, and the operator does not know it.
func TestAdviceForUnknownAgent(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, down := plainConsoles(t)
	down.Kill()
	s.says("members", "failed")
	const text = "If you do not recognize it, evict it"
	s.says(s.command(s.says("secure -yes", text), "evict", "NODE", "-yes "+down.Name), "only the new gossip key")
	s.stopsSaying("secure -yes", text)
}

// The operator gives lictor authority trust the wrong token first.
func TestAdviceForTrustInDatacenter(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	near, far := addConsole(t, c, "s1"), addConsole(t, c, "s2")
	far.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true, "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	harness.Must(t, c.StartAll())
	near.runs("kv put -datacenter=dc2 key")
	near.runs("secure -yes")
	near.says("authority trust", "Specify a join token from the other datacenter")
	near.says("authority trust "+harness.JoinToken(t, c, near.Agent), "create one in the other datacenter")
	near.says(near.command(near.runs("authority trust "+harness.JoinToken(t, c, far.Agent)), "members"), "s2.dc2")

	const untested = "Only the servers in dc2 were tested"
	near.says("encryption verify", untested)
	far.stopsSaying("encryption verify", untested)

	const lower = "secure -yes -allow-lower-security -to=plain"
	near.says(lower+" -wait=1s", "run the same command there")
	far.runs(lower)
	near.runs(lower)
}

// Nobody needs so many join tokens.
func TestAdviceForTooManyJoinTokens(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	for {
		if _, err := s.Do("PUT", "/v1/authority/join-token", []byte("{}")); err != nil {
			break
		}
	}
	list := s.follows(s.says("join-token create", "revoke those that nobody needs"), "join-token list")
	s.runs("join-token revoke " + advised(t, list, `[0-9a-f]{16}`))
	s.runs("join-token create")
}

// The API of Consul cannot change the CA.
func TestAdviceForConnectConfiguration(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	_, err := s.Do("PUT", "/v1/connect/ca/configuration", []byte("{}"))
	s.runs(s.command(fmt.Sprint(err), "authority") + " rotate")
}

func TestAdviceForEncryptionReport(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	report := s.runs("encryption report")
	s.follows(report[strings.Index(report, "To repeat the tests"):], "encryption verify")
	s.put("old", []byte(report))
	line := s.command(s.says("encryption report -since=old", "-since takes a file"), "encryption report")
	r, err := s.CLI(s.Dir, strings.Fields(line)...)
	harness.Must(t, err)
	s.put("old", []byte(r.Stdout))
	s.runs("encryption report -since=old")

	client := s.admit("c1")
	const untested = "The WAN pool was not tested"
	client.says("encryption verify", untested)
	s.stopsSaying("encryption verify", untested)

	for line, conflict := range map[string]string{
		"encryption report": "-json -html", "encryption status": "-datacenter=dc1 -local-only", "encryption status -timeout=1m": "-wait=strict -watch",
	} {
		s.says(line+" "+conflict, "Use either")
		s.runs(line + " " + strings.Fields(conflict)[0])
	}
}

func TestAdviceForDataDir(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	first, second := addConsole(t, c, "s1"), addConsole(t, c, "c1")
	harness.Must(t, os.Mkdir(first.DataDir(), 0o700))
	harness.Must(t, os.Chmod(first.DataDir(), 0o777))
	first.restart()
	first.logs("other users can write to data_dir.* with mode 0700")
	harness.Must(t, os.Chmod(first.DataDir(), 0o700))
	mark := first.Log().Mark()
	first.restart()
	if log := first.Log().Since(mark); strings.Contains(log, "other users") {
		t.Errorf("the warning stays:\n%s", log)
	}

	second.Set(harness.Keys{"data_dir": first.DataDir()})
	harness.Must(t, second.Launch())
	second.logs("another agent is running in .*give this one a data_dir of its own")
	second.Set(harness.Keys{"data_dir": filepath.Join(second.Dir, "own")})
	second.restart()
}

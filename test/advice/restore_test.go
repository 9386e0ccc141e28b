package advice

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

var enforcesACLs = harness.Keys{
	"acl": harness.Keys{"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"default": harness.RootToken}},
}

// init runs "lictor init" once.
func (on console) init(flags string) (status int, output string) {
	on.t.Helper()
	r, err := on.Init(strings.Fields(flags)...)
	harness.Must(on.t, err)
	return r.Code, strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
}

func (on console) restores(flags, wantOutput string) (output string) {
	on.t.Helper()
	status, output := on.init(flags)
	if status != 0 || !strings.Contains(output, wantOutput) {
		on.t.Fatalf("init %s exits with %d, want 0 and %q:\n%s", flags, status, wantOutput, output)
	}
	return output
}

// cannotRestore returns the message of a refusal, which must leave data_dir as it was.
func (on console) cannotRestore(flags, wantOutput string) (output string) {
	on.t.Helper()
	before := on.dataFiles()
	status, output := on.init(flags)
	if status != 1 || !strings.Contains(output, wantOutput) {
		on.t.Fatalf("init %s exits with %d, want 1 and %q:\n%s", flags, status, wantOutput, output)
	}
	if after := on.dataFiles(); !maps.Equal(before, after) {
		on.t.Fatalf("init %s has changed data_dir from %v to %v", flags, before, after)
	}
	return output
}

// dataFiles returns the size of each file in data_dir, and 0 for each folder.
func (on console) dataFiles() map[string]int64 {
	sizes := map[string]int64{}
	err := filepath.Walk(on.DataDir(), func(path string, info fs.FileInfo, err error) error {
		if sizes[path] = 0; err == nil && !info.IsDir() {
			sizes[path] = info.Size()
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	harness.Must(on.t, err)
	return sizes
}

// savesAndDies saves the files that the guide names, and loses the server with its disk.
func (on console) savesAndDies() {
	on.t.Helper()
	on.runs("snapshot save backup.snap")
	on.put("ca-key.pem", on.read("data/authority/ca-key.pem"))
	on.dies()
}

func (on console) dies() {
	on.t.Helper()
	on.Kill()
	harness.Must(on.t, os.RemoveAll(on.DataDir()))
}

// servesFromTheStart starts a restored server, whose first answer must have the service web.
func (on console) servesFromTheStart() {
	on.t.Helper()
	harness.Must(on.t, on.Launch())
	var instances []any
	harness.Await(on.t, "an answer", func() error { return on.GetJSON("/v1/catalog/service/web?stale", &instances) })
	if len(instances) != 1 {
		on.t.Fatalf("the first answer has %d instances of web, want 1", len(instances))
	}
	harness.Must(on.t, on.Ready())
}

func authorityConsoles(t *testing.T) (server, client console) {
	server = authorityConsole(t)
	return server, server.admit("c1")
}

// ownCertificates starts a server and a client with certificates from the operator's CA, and prepares a second server.
func ownCertificates(clientUsesAutoEncrypt bool) func(*testing.T) (server, client console) {
	return func(t *testing.T) (server, client console) {
		c := harness.NewChecked(t)
		server, client = addConsole(t, c, "s1"), addConsole(t, c, "c1")
		addConsole(t, c, "s2")
		harness.Must(t, c.Strict(harness.MustCA(t, "company"), nil))
		if clientUsesAutoEncrypt {
			server.adds("auto_encrypt.allow_tls = true")
			harness.Configure(t, client.Agent, harness.VerifyKeys(false, true, true),
				harness.Keys{"encrypt": harness.GossipKey, "ca_file": "ca.pem", "auto_encrypt": harness.Keys{"tls": true}})
		}
		harness.Must(t, errors.Join(server.Start("-bootstrap"), client.Start()))
		return server, client
	}
}

// Each kind of cluster loses its only server. The client, which is not touched, comes back, and another server can join.
func TestRestoreWithOneCommand(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const withKey, keepsCA = "-restore=backup.snap -ca-key=ca-key.pem", "the cluster keeps its CA"
	joinsWithToken := func(s console, advice string) {
		other := addConsole(s.t, s.c, "s2")
		harness.Must(s.t, other.Start(s.joinToken(advice)))
	}
	startsPrepared := func(s console, _ string) { harness.Must(s.t, s.c.Agents()[2].Start()) }
	for name, kind := range map[string]struct {
		start     func(*testing.T) (server, client console)
		restore   func(server console) (output string)
		addServer func(first console, advice string)
	}{
		"own CA": {authorityConsoles, func(s console) string {
			s.savesAndDies()
			return s.restores(withKey, keepsCA)
		}, joinsWithToken},
		"key in data_dir, after a rotation": {authorityConsoles, func(s console) string {
			s.runs("authority rotate")
			s.savesAndDies()
			harness.Must(s.t, os.MkdirAll(filepath.Join(s.DataDir(), "authority"), 0o700))
			s.put("data/authority/ca-key.pem", s.read("ca-key.pem"))
			return s.restores("-restore=backup.snap", keepsCA)
		}, joinsWithToken},
		"key that is newer than the snapshot": {authorityConsoles, func(s console) string {
			s.runs("snapshot save older.snap")
			s.runs("authority rotate")
			s.runs("authority rotate -finish")
			s.savesAndDies()
			return s.restores("-restore=older.snap -ca-key=ca-key.pem", "That is fine if the key is newer")
		}, joinsWithToken},
		"latest encrypted backup": {authorityConsoles, func(s console) string {
			key, _ := s.encryptsBackups()
			s.put("backup-key.txt", []byte(key.String()))
			mark := s.Log().Mark()
			s.restart()
			harness.WantLog(s.t, s.Agent, mark, "saved a backup")
			s.dies()
			return s.restores("-restore=latest "+advised(s.t, s.cannotRestore("-restore=latest", "it is encrypted"), "-identity=")+"backup-key.txt", keepsCA)
		}, func(s console, advice string) {
			other := addConsole(s.t, s.c, "s2")
			for _, key := range []string{"interval", "path", "encrypt_to"} { // it may become the leader
				file := "consul.d/zz-backup." + key + ".hcl"
				other.put(file, s.read(file))
			}
			harness.Must(s.t, other.Start(s.joinToken(advice)))
		}},
		"access control": {func(t *testing.T) (server, client console) {
			server = addConsole(t, harness.NewChecked(t), "s1", enforcesACLs)
			server.Alone = true
			server.c.Token(harness.RootToken)
			harness.Must(t, server.Launch("-authority"))
			server.put("token", []byte(harness.RootToken))
			server.runs("acl bootstrap token")
			return server, server.admit("c1", enforcesACLs)
		}, func(s console) string {
			s.savesAndDies()
			return s.restores(withKey, "2 ACL tokens")
		}, func(s console, advice string) {
			harness.Must(s.t, addConsole(s.t, s.c, "s2", enforcesACLs).Start(s.joinToken(advice)))
		}},
		"encrypted by lictor secure": {plainConsoles, func(s console) string {
			s.runs("secure -yes")
			s.savesAndDies()
			return s.restores(withKey, keepsCA)
		}, joinsWithToken},
		"halfway to strict": {plainConsoles, func(s console) string {
			s.runs("secure -yes -to=ready")
			s.savesAndDies()
			return s.restores(withKey, keepsCA)
		}, func(s console, advice string) {
			s.runs(s.command(advice, "secure") + " -yes")
			joinsWithToken(s, "lictor join-token create -server")
		}},
		"own certificates, then lictor secure": {func(t *testing.T) (server, client console) {
			return byHandConsoles(t, harness.VerifyKeys(false, true, true))
		}, func(s console) string {
			s.runs("authority import ca.pem ca-key.pem")
			s.says("secure -yes", "Strict")
			s.savesAndDies()
			s.cannotRestore("-restore=backup.snap -new-ca", "Remove the TLS files") // a thief has them too
			return s.restores(withKey, keepsCA)
		}, joinsWithToken},
		"certificates without roles, then lictor secure": {func(t *testing.T) (server, client console) {
			server, client = byHandConsoles(t, harness.VerifyKeys(false, true, false))
			server.installs("tls cert create -client -domain=example")
			server.restart()
			return server, client
		}, func(s console) string {
			s.runs("authority import ca.pem ca-key.pem")
			s.says("secure -yes", "Strict")
			s.savesAndDies()
			return s.restores(withKey, keepsCA)
		}, joinsWithToken},
		"plaintext": {plainConsoles, func(s console) string {
			s.savesAndDies()
			return s.restores("-restore=backup.snap", "They encrypt only as their configuration says")
		}, func(s console, _ string) { harness.Must(s.t, addConsole(s.t, s.c, "s2").Start()) }},
		"own certificates": {ownCertificates(false), func(s console) string {
			s.savesAndDies()
			return s.restores("-restore=backup.snap -bootstrap-expect=3", "start this server, and then the others")
		}, startsPrepared},
		"auto_encrypt": {ownCertificates(true), func(s console) string {
			s.savesAndDies()
			return s.restores(withKey, keepsCA)
		}, startsPrepared},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, client := kind.start(t)
			client.runs("services register -name=web")
			client.runs("kv put greeting hello")
			s.says("catalog services", "web")
			advice := kind.restore(s)

			s.servesFromTheStart()
			client.says("kv get greeting", "hello")
			client.writes()
			s.says("members", "c1 "+client.Addr(harness.LANPort)+" alive")
			kind.addServer(s, advice)
			harness.AwaitVoters(t, s.Agent, 2)
			s.restart()
			client.writes()
			s.says("health", "Everything is healthy")
		})
	}
}

func TestRestoreOfAConsulSnapshot(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.dies()
	snapshot, err := filepath.Abs("../../agent/server/fsm/testdata/consul/three.snap")
	harness.Must(t, err)
	s.restores("-authority -restore="+snapshot, "Restored")
	harness.Must(t, s.Start())
	s.admit("c1")
	s.says("encryption status", "strict")
}

func TestRestoreAdvice(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const withKey = "-restore=backup.snap -ca-key=ca-key.pem"
	for name, follow := range map[string]func(s console){
		"the agent runs": func(s console) {
			s.runs("snapshot save backup.snap")
			if status, output := s.init("-restore=backup.snap"); status != 1 || !strings.Contains(output, "another agent is running") {
				s.t.Fatalf("exit %d: %s", status, output)
			}
			s.writes()
			s.put("ca-key.pem", s.read("data/authority/ca-key.pem"))
			s.Kill()
			s.cannotRestore(withKey, "move the content of that folder away")
			harness.Must(s.t, os.Rename(s.DataDir(), s.DataDir()+".old"))
			s.restores(withKey, "Restored")
		},
		"bad files": func(s console) {
			s.savesAndDies()
			whole := s.read("backup.snap")
			s.put("half.snap", whole[:len(whole)/2])
			s.put("empty.snap", nil)
			for flags, want := range map[string]string{
				"-restore=missing.snap":                      "no such file",
				"-restore=latest":                            "the configuration has no backup block",
				"-restore=half.snap -ca-key=ca-key.pem":      "Nothing was restored",
				"-restore=empty.snap -ca-key=ca-key.pem":     "Nothing was restored",
				"-restore=ca-key.pem -ca-key=ca-key.pem":     "Nothing was restored",
				"-restore=backup.snap -ca-key=missing.pem":   "no such file",
				"-restore=backup.snap -ca-key=backup.snap":   "the CA's key",
				"-restore=backup.snap -ca-key=empty.snap":    "the CA's key",
				"-ca-key=ca-key.pem":                         "-restore=FILE",
				withKey + " -new-ca":                         "cannot be used together",
				withKey + " -hcl=connect{enabled=false}":     "Remove that setting",
				withKey + " -join-token-file=" + "half.snap": "delete the token",
			} {
				s.cannotRestore(flags, want)
			}
			s.restores(withKey, "Restored")
		},
		"no key": func(s console) {
			s.savesAndDies()
			flag := advised(s.t, s.cannotRestore("-restore=backup.snap", "1 client that would refuse"), "ca-key.pem with (-[a-z-]+)")
			s.restores("-restore=backup.snap "+flag+"=ca-key.pem", "Restored")
		},
		"replaced key": func(s console) {
			s.put("first.pem", s.read("data/authority/ca-key.pem"))
			s.runs("authority rotate")
			s.runs("snapshot save rotating.snap")
			s.runs("authority rotate -finish")
			s.savesAndDies()
			for _, snapshot := range []string{"rotating.snap", "backup.snap"} {
				s.cannotRestore("-ca-key=first.pem -restore="+snapshot, "Pass the later key with -ca-key")
			}
			harness.Must(s.t, os.MkdirAll(filepath.Join(s.DataDir(), "authority"), 0o700))
			s.put("data/authority/ca-key.pem", s.read("first.pem"))
			s.cannotRestore("-restore=backup.snap -new-ca", "Remove it, or leave out -new-ca")
			s.cannotRestore(withKey, "has the key of another CA: move that file away")
			harness.Must(s.t, os.Remove(filepath.Join(s.DataDir(), "authority", "ca-key.pem")))
			s.restores(withKey, "Restored")
		},
		"interrupted": func(s console) {
			s.savesAndDies()
			s.restores(withKey, "Restored")
			s.put("data/unfinished-restore", nil)
			harness.Must(s.t, s.Launch())
			s.logs("init -restore was interrupted")
			s.Kill()
			s.cannotRestore(withKey, "empty that folder, and run the command again")
			s.dies()
			s.restores(withKey, "Restored")
		},
		"rehearsal": func(s console) {
			s.runs("snapshot save backup.snap")
			s.put("ca-key.pem", s.read("data/authority/ca-key.pem"))
			spare := fmt.Sprintf(`%s -hcl=data_dir="spare/data" -join-token-file=spare/data/join-token`, withKey)
			if status, output := s.init(spare + " -retry-join=" + s.IP); status != 1 || !strings.Contains(output, "remove retry_join") {
				s.t.Fatalf("exit %d: %s", status, output)
			}
			if _, err := os.Stat(filepath.Join(s.Dir, "spare")); err == nil {
				s.t.Error("the refused command has left its data_dir")
			}
			s.restores(spare, "The key fits")
			s.writes()
			s.dies()
			s.restores(withKey, "Restored")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, _ := authorityConsoles(t)
			follow(s)
			harness.Must(t, s.Start())
			s.says("kv get key", "value")
		})
	}
}

func TestRestoreAdviceForANewCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	expect.NotApproved(t, "age")
	s, client := authorityConsoles(t)
	key, _ := s.encryptsBackups()
	s.put("backup-key.txt", []byte(key.String()))
	mark := s.Log().Mark()
	s.restart()
	harness.WantLog(t, s.Agent, mark, "saved a backup")
	s.dies()
	s.restores("-restore=latest -identity=backup-key.txt -new-ca", "Each client needs a join token")
	harness.Must(t, s.Start())
	client.restart("-join-token=" + harness.JoinToken(t, s.c, s.Agent))
	client.says("kv get key", "value")
}

// The files of all agents still have the gossip key that an eviction has replaced.
func TestRestoreAdviceForAnOldGossipKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const withKey = "-restore=backup.snap -ca-key=ca-key.pem"
	oldKey := harness.Keys{"encrypt": harness.GossipKey}
	s := authorityConsole(t, oldKey)
	client, stolen := s.admit("c1", oldKey), s.admit("c2", oldKey)
	stolen.Kill()
	s.runs("evict -yes c2")
	s.savesAndDies()
	s.cannotRestore(withKey+" -disable-keyring-file", "Remove that setting")
	s.restores(withKey+" -hcl=encrypt=\""+harness.OtherGossipKey+"\"", "That is fine if it is newer")
	s.dies()
	s.restores(withKey, "a new gossip key")
	harness.Must(t, s.Start())
	s.says("members", "c1 "+client.Addr(harness.LANPort)+" alive")
	for _, a := range []console{s, client} {
		if keys := string(a.read("data/serf/local.keyring")); strings.Contains(keys, harness.GossipKey) {
			t.Errorf("%s has the old gossip key again", a.Name)
		}
	}
}

// With any CA, the first start obeys the cluster's decision about the API.
func TestRestoreKeepsOnlyHTTPS(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.runs("secure -yes -api=only-https")
	s.savesAndDies()
	for _, caFlag := range []string{"-ca-key=ca-key.pem", "-new-ca"} {
		s.restores("-restore=backup.snap "+caFlag, "Restored")
		mark := s.Log().Mark()
		harness.Must(t, s.Start())
		harness.WantLog(t, s.Agent, mark, `Client Addr: .* HTTPS: 8501`)
		s.says("encryption status -json", "only-https")
		s.dies()
	}
}

// The configuration of the new server lacks a setting of the lost one.
func TestRestoreAdviceForMissingSettings(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for advice, settings := range map[string]harness.Keys{
		"Set domain in this server's configuration":     {"domain": "corp"},
		"Set datacenter in this server's configuration": {"datacenter": "east"},
		"Give this server the acl block of the lost servers": {"acl": harness.Keys{
			"enabled": true, "default_policy": "allow", "tokens": harness.Keys{"initial_management": harness.RootToken},
		}},
	} {
		t.Run(advice, func(t *testing.T) {
			t.Parallel()
			s := addConsole(t, harness.NewChecked(t), "s1", settings)
			harness.Must(t, s.Start("-authority"))
			s.writes()
			s.runs("snapshot save -token=" + harness.RootToken + " backup.snap")
			s.dies()
			harness.Configure(t, s.Agent)
			s.cannotRestore("-restore=backup.snap", advice)
			harness.Configure(t, s.Agent, settings)
			s.restores("-restore=backup.snap", "the cluster has a new CA")
			harness.Must(t, s.Start())
			s.says("kv get key", "value")
		})
	}
}

package advice

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"

	"lictor/agent/server/snapshots/backup"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// losesCAKey restarts a server without the private key of the cluster's CA.
func (on console) losesCAKey() {
	on.t.Helper()
	on.Kill()
	harness.Must(on.t, os.Remove(filepath.Join(on.DataDir(), "authority", "ca-key.pem")))
	on.restart()
}

func TestAdviceForLostCAKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const file, text = "data/authority/ca-key.pem", "could not get the CA's private key from any other server"
	t.Run("import", func(t *testing.T) {
		t.Parallel()
		s := authorityConsole(t)
		s.put("saved.pem", s.read(file))
		s.losesCAKey()
		s.follows(s.logs(text), "authority import", "CA.pem", "saved.pem", "CA-key.pem", "saved.pem")
		s.admit("c1")
	})
	t.Run("rotate", func(t *testing.T) {
		t.Parallel()
		s := authorityConsole(t)
		oldKey := s.read(file)
		s.runs("authority rotate")
		s.Kill()
		s.put(file, oldKey) // like a server that has not got the new key
		s.restart()
		s.follows(s.logs(text), "authority rotate")
		s.admit("c1")
	})
}

func TestAdviceForLostKeyOfImportedCA(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s, client := plainConsoles(t)
	const files = " consul-agent-ca.pem consul-agent-ca-key.pem"
	s.runs("tls ca create")
	s.runs("authority import" + files)
	s.losesCAKey()
	s.says("secure -yes -wait=1s", "no progress")
	s.runs(s.command(s.logs("no live server has the imported CA's private key"), "authority import") + files)
	s.runs("secure -yes")
	client.writes()
}

// encryptsBackups makes a server write encrypted backups from its next start on. It returns their key and the file with that setting.
func (on console) encryptsBackups() (key *age.X25519Identity, setting string) {
	expect.NotApproved(on.t, "age")
	//lint:ignore SA1019 operators have such keys
	key, err := age.GenerateX25519Identity()
	harness.Must(on.t, err)
	on.adds(`backup.interval = "1s"`)
	on.adds(fmt.Sprintf("backup.path = %q", filepath.Join(on.Dir, "backups")))
	return key, on.adds(fmt.Sprintf("backup.encrypt_to = %q", key.Recipient()))
}

func TestAdviceForBackupWithoutCAKey(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	other := s.admit("s2")
	harness.AwaitVoters(t, s.Agent, 2)
	harness.Await(t, "s2 to have the key", func() error {
		_, err := os.Stat(filepath.Join(other.DataDir(), "authority", "ca-key.pem"))
		return err
	})
	other.runs("leave") // or s1 would get the key from it
	harness.AwaitVoters(t, s.Agent, 1)
	other.Kill()
	key, _ := s.encryptsBackups()
	s.losesCAKey()

	file := "data" + advised(t, s.logs("the backup will lack the private key"), `copy data_dir(\S+) from another server`)
	s.put(file, other.read(file))
	harness.Await(t, "a backup with the key of the CA", func() error {
		files, err := filepath.Glob(filepath.Join(s.Dir, "backups", "*.age"))
		for _, file := range files {
			content, _ := os.ReadFile(file) // it may have been pruned
			if _, err = backup.ReadCAKey(bytes.NewReader(content), key); err == nil {
				return nil
			}
		}
		return errors.Join(errors.New("there is none"), err)
	})
}

func TestAdviceForLostKeyOfBackups(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := addConsole(t, harness.NewChecked(t), "s1")
	_, setting := s.encryptsBackups()
	line := s.read(setting)
	s.restart()
	s.logs("saved a backup")
	for _, follow := range []func(message string){
		func(string) { s.put(setting, line); s.runs("reload") },
		func(message string) { s.follows(message, "reload") },
	} {
		s.Kill()
		s.put(setting, nil)
		s.restart()
		message := s.says("health", "lacks backup.encrypt_to. Put the line back")
		mark := s.Log().Mark()
		follow(message)
		harness.WantLog(t, s.Agent, mark, "saved a backup")
		s.stopsSaying("health", "lacks backup.encrypt_to")
	}
}

// The Raft data of the only server is replaced by a copy from before a change of the gossip key.
func TestAdviceForOldRaftData(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	s.runs("keyring -rotate")
	s.stop()
	raft, saved := filepath.Join(s.DataDir(), "raft"), filepath.Join(s.Dir, "saved")
	harness.Must(t, os.CopyFS(saved, os.DirFS(raft)))
	s.restart()
	s.runs("keyring -rotate")
	s.runs("keyring -rotate")
	s.stop()
	harness.Must(t, errors.Join(os.RemoveAll(raft), os.Rename(saved, raft)))
	s.restart()

	client := addConsole(t, s.c, "c1")
	harness.Must(t, client.Launch("-join-token="+harness.JoinToken(t, s.c, s.Agent)))
	file := advised(t, client.logs("has not applied a trust statement"), `the only server, with (\w+\.json)`)
	client.Kill()
	s.stop()
	s.put("data/raft/"+file, fmt.Appendf(nil, `[{"id": %q, "address": %q}]`, s.read("data/node-id"), s.Addr(harness.RPCPort)))
	s.restart()
	s.admit("c2")
}

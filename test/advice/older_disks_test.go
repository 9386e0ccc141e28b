package advice

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// In these tests, all servers go back to snapshots of their disks, and lose a trust statement that the clients have.

// snapshotDisks restarts the servers, and copies their data directories meanwhile. rollBack restarts them with those copies.
func snapshotDisks(t *testing.T, servers ...console) (rollBack func()) {
	t.Helper()
	whileOff := func(change func(dataDir, snapshot string) error) {
		for _, s := range servers {
			s.Kill()
		}
		for _, s := range servers {
			harness.Must(t, change(s.DataDir(), s.DataDir()+".snapshot"))
			harness.Must(t, s.Launch())
		}
		for _, s := range servers {
			s.writes()
		}
	}
	whileOff(copyPrivately)
	return func() {
		whileOff(func(dataDir, snapshot string) error {
			harness.Must(t, os.RemoveAll(dataDir))
			return os.Rename(snapshot, dataDir)
		})
	}
}

// copyPrivately copies a folder. Only its owner can read the copy.
func copyPrivately(from, to string) error {
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		return err
	}
	return filepath.WalkDir(to, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.Chmod(path, 0o700)
		}
		return os.Chmod(path, 0o600)
	})
}

const statementFile = "data/authority/statements.json"

// hasStated reports whether the agent's stored statement contains a text.
func (on console) hasStated(text string) bool {
	return bytes.Contains(on.read(statementFile), []byte(text))
}

func (on console) awaitStatement(text string) {
	on.t.Helper()
	expect.Eventually(on.t, on.Name+" has a statement with "+text, func() bool { return on.hasStated(text) })
}

func TestClientsFollowOlderDisks(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	servers := []console{s, s.admit("s2"), s.admit("s3")}
	harness.AwaitVoters(t, s.Agent, 3)
	running, offBefore, offSince := s.admit("c1"), s.admit("c2"), s.admit("c3")
	rollBack := snapshotDisks(t, servers...)
	offBefore.stop()
	rebooted := servers[2]
	addr := rebooted.Addr(harness.RPCPort)
	rebooted.runs("leave")
	for _, client := range []console{running, offSince} {
		expect.Eventually(t, client.Name+" sees a server leave", func() bool { return !client.hasStated(addr) })
	}
	rebooted.restart()
	running.awaitStatement(addr)
	offSince.awaitStatement(addr)
	offSince.stop()
	rollBack()

	running.awaitStatement("Jumps")
	s.runs("keyring -rotate")
	for _, client := range []console{offBefore, offSince} {
		harness.Must(t, client.Start())
		client.writes()
	}
	s.says("keyring -rotate", "6 of 6")
	s.stopsSaying("health", "cannot follow")
	for _, a := range append(servers, running, offBefore, offSince) {
		if strings.Contains(a.Log().Since(0), "with a new join token") {
			t.Errorf("%s has asked for a join token", a.Name)
		}
	}
}

func TestAdviceForOlderDisks(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for name, test := range map[string]struct{ command, stated string }{
		"a lost key":        {"keyring -rotate", "RemovedGossipKeys"},
		"a lost CA":         {"authority rotate", `END CERTIFICATE-----\\n-----BEGIN`},
		"a lost revocation": {"evict -yes c2", "RemovedGossipKeys"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := authorityConsole(t)
			client := s.admit("c1")
			s.admit("c2").stop()
			rollBack := snapshotDisks(t, s)
			s.runs(test.command)
			client.awaitStatement(test.stated)
			rollBack()

			message := s.says("health", "keys or revocations: c1.")
			client.restart(s.joinToken(message))
			client.awaitStatement("Branch")
			s.isFollowedBy(client)
		})
	}
}

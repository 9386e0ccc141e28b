package server

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"lictor/agent/members"
	"lictor/agent/server/access/admission"
	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
	"lictor/test/harness/datadirs"
)

// consulData returns the data directory of a server of Consul.
func consulData(t *testing.T, archive, folder string) string {
	t.Helper()
	return filepath.Join(datadirs.Unpack(t, "../../test/testdata/takeover/"+archive+".tar.gz"), folder)
}

// openData opens the data of a server as an agent does.
func openData(t *testing.T, dir string, run bool) error {
	t.Helper()
	return openDataWith(dir, run, LogSettings{})
}

func dialNobody(context.Context, string) (net.Conn, error) { return nil, errors.New("nobody is there") }

func openDataWith(dir string, run bool, settings LogSettings) error {
	l, err := NewLog(consensus.Config{
		NodeID: "a", Address: "127.0.0.1:1", DataDir: dir,
		Dial: dialNobody,
	}, settings, hclog.NewNullLogger())
	if err != nil {
		return err
	}
	defer l.Close()
	if run {
		return l.node.Start()
	}
	return nil
}

// What this program would not serve stops a server whenever Consul has used the data since the last start, and never
// because of what came later.
func TestDataOfConsulIsExaminedAgainAfterTheWayBack(t *testing.T) {
	t.Parallel()
	with, without := consulData(t, "single-wal", "data"), consulData(t, "three", "t1")
	refuse := func(when, dir string) {
		t.Helper()
		if err := openData(t, dir, false); err == nil || !strings.Contains(err.Error(), "the connect proxy") {
			t.Errorf("%s: %v", when, err)
		}
	}
	accept := func(when, dir string, run bool) {
		t.Helper()
		if err := openData(t, dir, run); err != nil {
			t.Errorf("%s: %v", when, err)
		}
	}
	replace := func(names ...string) {
		t.Helper()
		for _, name := range names {
			if err := errors.Join(os.RemoveAll(filepath.Join(without, name)), exec.Command("cp", "-r", filepath.Join(with, name), without).Run()); err != nil {
				t.Fatal(err)
			}
		}
	}
	refuse("the first start", with)
	refuse("one more start", with)
	accept("nothing is in the way", without, false)
	accept("a start after one that was killed", without, true)
	replace("raft", "server_metadata.json")
	refuse("Consul has used it since, or a copy of its data was put back", without)
	if err := storage.MarkUsedByLictor(without); err != nil {
		t.Fatal(err)
	}
	accept("a proxy was registered while this program ran", without, true)
}

// The examination needs whole entries with their own indexes, whatever their size is.
func TestLargeEntryIsExamined(t *testing.T) {
	t.Parallel()
	dir := consulData(t, "three", "t1")
	log, err := wal.Open(filepath.Join(dir, "raft", "wal"))
	if err != nil {
		t.Fatal(err)
	}
	last, _ := log.LastIndex()
	var entry raft.Log
	prepared, err := fsm.New(hclog.NewNullLogger()).Encode(fsm.Register, &wire.RegisterRequest{Node: "n1", Address: "10.0.0.1",
		Service: &wire.NodeService{ID: "large", Service: "large", Kind: "connect-proxy", Tags: []string{strings.Repeat("x", 100<<10)}}})
	if err = errors.Join(err, log.GetLog(last, &entry)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.StoreLog(&raft.Log{Index: last + 1, Term: entry.Term, Data: prepared.Entries[0]}), log.Close()); err != nil {
		t.Fatal(err)
	}
	if err := openData(t, dir, false); err == nil || !strings.Contains(err.Error(), "the connect proxy large") {
		t.Error(err)
	}
}

// Old releases of Consul change only the log.
func TestDataOfOldConsulIsExaminedAgainAfterTheWayBack(t *testing.T) {
	t.Parallel()
	dir := consulData(t, "single-bolt", "data")
	usedByLictor := func(want bool) {
		t.Helper()
		if got, err := storage.LastUsedByLictor(dir); err != nil || got != want {
			t.Errorf("Lictor was the last to use the data: %t, %v", got, err)
		}
	}
	before, err := os.ReadFile(filepath.Join(dir, "raft", "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	usedByLictor(false)
	if err := openData(t, dir, true); err != nil {
		t.Fatal(err)
	}
	usedByLictor(true)
	end := filepath.Join(dir, "raft", "end.json")
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "raft", "raft.db"), before, 0o600), os.WriteFile(end, []byte(`{"last_index": 3}`), 0o600)); err != nil {
		t.Fatal(err)
	}
	usedByLictor(false)
	if err := os.Remove(end); err != nil { // this program was killed, and nobody knows
		t.Fatal(err)
	}
	usedByLictor(true)
}

// A setting that programs would notice stops a server only when it follows Consul.
func TestDifferencesStopTheFirstStartOnDataOfConsul(t *testing.T) {
	t.Parallel()
	var release string
	blockedBy := func(blockers ...string) LogSettings {
		return LogSettings{TakeoverBlockers: func(r string) []string { release = r; return blockers }}
	}
	noticed, harmless := blockedBy("It differs. Add a line"), blockedBy()
	if err := openDataWith(t.TempDir(), false, noticed); err != nil {
		t.Errorf("without data: %v", err)
	}
	for _, dir := range []string{consulData(t, "three", "t1"), consulData(t, "single-bolt", "data")} {
		for range 2 {
			if err := openDataWith(dir, false, noticed); err == nil || !strings.Contains(err.Error(), "Add a line") || release != "1.21.4" {
				t.Errorf("the first start after release %q: %v", release, err)
			}
		}
		if err := errors.Join(openDataWith(dir, true, harmless), openDataWith(dir, true, noticed)); err != nil {
			t.Errorf("later starts: %v", err)
		}
	}
}

// The log of this server of Consul 1.14 has a peering that was created and deleted.
func TestDeletedPeeringDoesNotStopTheStart(t *testing.T) {
	t.Parallel()
	err := openDataWith(consulData(t, "leftovers-1.14", "data"), false, withACLs)
	if err != nil && strings.Contains(err.Error(), "peering") {
		t.Error(err)
	}
}

var withACLs = LogSettings{Access: admission.Settings{Has: members.AccessControl | members.Enforcing}}

// The snapshot of this server has a legacy token with the secret "forgotten". The log shows the upgrade to Consul 1.14, which ignores
// the token's rules.
func TestLegacyTokenStopsOnlyTheFirstStart(t *testing.T) {
	t.Parallel()
	dir := consulData(t, "leftovers-1.14", "data")
	err := openDataWith(dir, false, withACLs)
	if err == nil || !strings.Contains(err.Error(), "tokens: 1b5ed5eb-107d-145c-3cca-44771ae8a7da.") || strings.Contains(err.Error(), "forgotten") {
		t.Errorf("the first start: %v", err)
	}
	if err := errors.Join(storage.MarkUsedByLictor(dir), openDataWith(dir, false, withACLs)); err != nil {
		t.Errorf("after an earlier build has run on the data: %v", err)
	}
}

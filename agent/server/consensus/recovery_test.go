package consensus_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/test/harness/expect"
)

const week = 7 * 24 * time.Hour

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// stoppedServer returns the data of server-0, which has the entry "x". It is from a cluster of one server or of three.
func stoppedServer(t *testing.T, servers int, snapshot bool, prepare func(*testing.T, string)) string {
	t.Helper()
	dir, nw := t.TempDir(), newNetwork(t)
	if prepare != nil {
		prepare(t, dir)
	}
	var all []*server
	if servers == 1 {
		all = append(all, nw.start("server-0", dir, alone))
	} else {
		all = nw.trio(dir, "", "")
	}
	leader(t, all...).put(t, "x")
	expect.Eventually(t, "server-0 has the entry", func() bool { return len(all[0].fsm.all()) == 1 })
	if snapshot {
		if err := all[0].Raft().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range all {
		nw.stop(s)
	}
	remove(t, filepath.Join(dir, "raft", "permTest"))
	return dir
}

// lastWritten gives all files below dir a time.
func lastWritten(t *testing.T, dir string, at time.Time) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chtimes(path, at, at))
	}); err != nil {
		t.Fatal(err)
	}
}

// server_rejoin_age_max keeps old data out of a cluster that has gone on. It never keeps the only copy from being used.
func TestAServerThatWasOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		data := map[string]string{
			"only":           stoppedServer(t, 1, false, nil),
			"only, snapshot": stoppedServer(t, 1, true, nil),
			"only, raft.db":  stoppedServer(t, 1, false, makeBolt),
			"one of three":   stoppedServer(t, 3, true, nil),
			"three, raft.db": stoppedServer(t, 3, false, makeBolt),
			"emptied":        t.TempDir(),
		}
		seen := func(ago time.Duration) string {
			return fmt.Sprintf(`{"last_seen_unix":%d}`, time.Now().Add(-ago).Unix())
		}
		const starts, refused = true, false
		for _, c := range []struct {
			data, metadata string
			written        time.Duration // how long ago
			recovery       bool
			starts         bool
		}{
			{"only", seen(2 * week), 2 * week, false, starts},
			{"only", `{"last_seen_unix":1}`, 2 * week, false, starts}, // the clock was not set
			{"only", "", 2 * week, false, starts},
			{"only, snapshot", seen(2 * week), 2 * week, false, starts},
			{"only, raft.db", seen(2 * week), 2 * week, false, starts},
			{"emptied", seen(2 * week), 2 * week, false, starts},
			{"one of three", seen(week - time.Hour), week - time.Hour, false, starts},
			{"one of three", seen(-week), -week, false, starts}, // the clock was ahead
			{"one of three", seen(2 * week), 2 * week, false, refused},
			{"one of three", seen(2 * week), 0, false, refused}, // a copy of old data
			{"one of three", "\ufeff" + seen(2*week) + "\r\n", 0, false, refused},
			{"one of three", seen(2 * week), 2 * week, true, starts},
			{"one of three", "", time.Hour, false, starts},
			{"one of three", "\x00\x00\x00\x00", time.Hour, false, starts},
			{"one of three", `{"last`, time.Hour, false, starts},
			{"one of three", `{}`, time.Hour, false, starts},
			{"one of three", "", 2 * week, false, refused},
			{"one of three", `{}`, 2 * week, false, refused},
			{"three, raft.db", seen(2 * week), time.Hour, false, starts}, // old releases of Consul write only the log
			{"three, raft.db", seen(2 * week), 2 * week, false, refused},
			{"three, raft.db", seen(2 * week), 2 * week, true, starts},
		} {
			name := fmt.Sprintf("%+v", c)
			dir, nw := copyTree(t, data[c.data]), newNetwork(t)
			file := filepath.Join(dir, "server_metadata.json")
			writeFile(t, file, c.metadata)
			lastWritten(t, dir, time.Now().Add(-c.written))
			open := func(limit time.Duration) (*server, error) {
				return nw.open("server-0", dir, func(cfg *consensus.Config) {
					cfg.RejoinAgeMax, cfg.Checked = limit, func(storage.StoredLog) error { return storage.MarkUsedByLictor(dir) }
					if c.recovery {
						writeFile(t, filepath.Join(dir, "raft", "peers.json"), fmt.Sprintf(`[{"id": "server-0", "address": %q}]`, cfg.Address))
					}
				})
			}
			before := tree(t, dir)
			s, err := open(week)
			if !c.starts && err != nil {
				if _, again := open(week); !errors.Is(again, storage.ErrTooOld) || !maps.Equal(before, tree(t, dir)) {
					t.Fatalf("%s: the refusal has changed a file, and the second start gives %v", name, again)
				}
				for _, want := range []string{file, "the clock", "If all servers were down", "loses", `server_rejoin_age_max = "384h"`} {
					if !strings.Contains(err.Error(), want) {
						t.Errorf("%s: the error lacks %q: %v", name, want, err)
					}
				}
				s, err = open(384 * time.Hour) // the advice works
			} else if !c.starts {
				t.Errorf("%s: the server starts", name)
			}
			if err != nil {
				t.Errorf("%s: %v", name, err)
				continue
			}
			if c.recovery || strings.HasPrefix(c.data, "only") {
				if got := leader(t, s).fsm.all(); !slices.Equal(got, []string{"x"}) {
					t.Errorf("%s: the server has %q", name, got)
				}
			}
			nw.stop(s)
		}
	})
}

func asUTF16(s string, order binary.AppendByteOrder) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

// Each file works, or is refused with what is wrong and what to do, and then nothing was changed.
func TestPeersJSONAsPeopleSaveIt(t *testing.T) {
	t.Parallel()
	const self = `{"id": "server-0", "address": "10.0.0.1:8300"}`
	const plain = "[\n  " + self + "\n]\n"
	with := func(more string) string { return `[{"id": "server-0", "address": "10.0.0.1:8300", ` + more + `}]` }
	and := func(other string) string { return "[" + self + ", " + other + "]" }
	cases := map[string]struct{ text, refused string }{
		"plain":              {text: plain},
		"BOM":                {text: "\ufeff" + plain},
		"CRLF":               {text: strings.ReplaceAll(plain, "\n", "\r\n")},
		"CR and a comment":   {text: strings.ReplaceAll("// left\n"+plain, "\n", "\r")},
		"UTF-16LE":           {text: asUTF16("\ufeff"+plain, binary.LittleEndian)},
		"UTF-16BE":           {text: asUTF16("\ufeff"+plain, binary.BigEndian)},
		"comments":           {text: "# left\n[ /* one */\n" + self + ",\n// " + self + "\n]"},
		"commas at the end":  {text: `[{"id": "server-0", "address": "10.0.0.1:8300",},]`},
		"keys in capitals":   {text: `[{"ID": "server-0", "Address": "10.0.0.1:8300", "Non_Voter": false}]`},
		"id in capitals":     {text: `[{"id": "SERVER-0", "address": "10.0.0.1:8300"}]`},
		"spaces in values":   {text: `[{"id": " server-0\n", "address": "10.0.0.1:8300 "}]`},
		"a non-voter":        {text: and(`{"id": "server-1", "address": "[2001:db8::2]:8300", "non_voter": true}`)},
		"no port":            {text: and(`{"id": "server-1", "address": "10.0.0.2", "non_voter": true}`)},
		"any host":           {text: and(`{"id": "server-1", "address": "0.0.0.0:8300", "non_voter": true}`)},
		"a note":             {text: with(`"name": "one", "comment": {"rack": 1}`)},
		"from the API":       {text: with(`"Node": "one", "Leader": false, "ProtocolVersion": "3", "Voter": true, "LastIndex": 9`)},
		"both spellings":     {text: with(`"ID": "server-0", "Address": "10.0.0.1:8300"`)},
		"nonvoter is false":  {text: with(`"nonvoter": false, "Suffrage": 0`)},
		"Voter agrees":       {text: and(`{"id": "server-1", "address": "10.0.0.2:8300", "non_voter": true, "Voter": false}`)},
		"Voter disagrees":    {and(`{"id": "server-1", "address": "10.0.0.2:8300", "non_voter": true, "Voter": true}`), `unknown key "Voter"`},
		"Suffrage":           {with(`"Suffrage": "Nonvoter"`), `unknown key "Suffrage"`},
		"empty":              {"", "is empty"},
		"only a comment":     {"// nothing\n", "peers.json"},
		"no servers":         {"[]", "no server"},
		"null":               {"null", "no server"},
		"cut off":            {plain[:20], "peers.json:2"},
		"a missing comma":    {"[" + self + "\n" + self + "]", "peers.json:2"},
		"two lists":          {plain + plain, "peers.json:4"},
		"typographic quotes": {`[{“id”: “server-0”}]`, "peers.json:1"},
		"UTF-16 without BOM": {asUTF16(plain, binary.LittleEndian), "peers.json"},
		"no list":            {self, "[ and ]"},
		"only addresses":     {`["10.0.0.1:8300"]`, "server 1 of the list: it has only an address"},
		"a number":           {and("2"), "server 2 of the list"},
		"no id":              {and(`{"address": "10.0.0.2:8300"}`), `server 2 of the list: "id"`},
		"no address":         {`[{"id": "server-0"}]`, `"address"`},
		"nonvoter":           {with(`"nonvoter": true`), `unknown key "nonvoter"`},
		"non-voter":          {with(`"non-voter": true`), `unknown key "non-voter"`},
		"Voter":              {with(`"Voter": false`), `unknown key "Voter"`},
		"true in quotes":     {with(`"non_voter": "true"`), "true or false"},
		"a key twice":        {with(`"id": "server-1"`), "twice"},
		"in two spellings":   {with(`"ID": "server-1"`), "twice"},
		"an id twice":        {and(`{"id": "server-0", "address": "10.0.0.2:8300"}`), "server 2 of the list: server 1 has the same id"},
		"an address twice":   {and(`{"id": "server-1", "address": "10.0.0.1:8300"}`), "server 2 of the list: server 1 has the same address"},
		"no voter":           {with(`"non_voter": true`), "no server has a vote"},
		"other servers":      {`[{"id": "server-1", "address": "10.0.0.2:8300"}]`, "this server, whose id is server-0"},
	}
	synctest.Test(t, func(t *testing.T) {
		old, nw := stoppedServer(t, 3, false, nil), newNetwork(t)
		for name, c := range cases {
			dir := copyTree(t, old)
			file := filepath.Join(dir, "raft", "peers.json")
			writeFile(t, file, c.text)
			before := tree(t, dir)
			s, err := nw.open("server-0", dir, nil)
			switch {
			case err == nil && c.refused != "":
				t.Errorf("%s: the server starts", name)
			case err == nil:
				if got := s.Servers()[0]; got != (raft.Server{ID: "server-0", Address: "10.0.0.1:8300"}) {
					t.Errorf("%s: the first server is %v", name, got)
				} else if got := leader(t, s).fsm.all(); !slices.Equal(got, []string{"x"}) {
					t.Errorf("%s: the server has %q", name, got)
				}
			case c.refused == "":
				t.Errorf("%s: %v", name, err)
			default:
				for _, want := range []string{file, c.refused, "Nothing was changed: correct the file", `{"id":"server-2","address":"127.0.0.1:`} {
					if !strings.Contains(err.Error(), want) {
						t.Errorf("%s: the error lacks %q: %v", name, want, err)
					}
				}
				if !maps.Equal(before, tree(t, dir)) {
					t.Errorf("%s: a file was changed", name)
				}
			}
			if s != nil {
				nw.stop(s)
			}
		}
	})
}

// steppingSnapshots, steppingSink and steppingLog call step before and after each write of a recovery.
type (
	stepper           func() error
	steppingSnapshots struct {
		raft.SnapshotStore
		stepper
	}
	steppingSink struct {
		raft.SnapshotSink
		stepper
	}
	steppingLog struct {
		storage.Store
		stepper
	}
)

func (step stepper) around(write func() error) error {
	if err := step(); err != nil {
		return err
	}
	return errors.Join(write(), step())
}

func (s steppingSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport) (
	raft.SnapshotSink, error) {
	var sink raft.SnapshotSink
	err := s.around(func() (err error) { sink, err = s.SnapshotStore.Create(v, index, term, c, at, trans); return err })
	return steppingSink{sink, s.stepper}, err
}

func (s steppingSink) Close() error { return s.around(s.SnapshotSink.Close) }

func (l steppingLog) DeleteRange(first, last uint64) error {
	return l.around(func() error { return l.Store.DeleteRange(first, last) })
}

// At each step of a recovery the server is killed, or the step fails. The next start completes the recovery.
func TestARecoveryIsInterrupted(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*testing.T, string){"wal": nil, "raft.db": makeBolt} {
		synctest.Test(t, func(t *testing.T) {
			old, nw := stoppedServer(t, 3, false, prepare), newNetwork(t)
			writeFile(t, filepath.Join(old, "raft", "peers.json"), `[{"id": "server-0", "address": "10.0.0.1:8300"}]`)
			for failAt := 1; ; failAt++ {
				dir, crashed, steps := copyTree(t, old), "", 0
				step := stepper(func() error {
					if steps++; steps != failAt {
						return nil
					}
					crashed = copyTree(t, dir)
					return errors.New("the disk fails")
				})
				s, err := nw.open("server-0", dir, func(c *consensus.Config) {
					c.Wrap.Snapshots = func(s raft.SnapshotStore) raft.SnapshotStore { return steppingSnapshots{s, step} }
					c.Wrap.Log = func(s storage.Store) storage.Store { return steppingLog{s, step} }
				})
				if err == nil {
					nw.stop(s)
					if failAt < 7 {
						t.Errorf("%s: the recovery has only %d steps", name, steps)
					}
					return
				}
				for how, left := range map[string]string{"crash": crashed, "failure": dir} {
					time.Sleep(time.Second) // the time is part of a snapshot's name
					s, err := nw.open("server-0", left, nil)
					if err != nil {
						t.Errorf("%s, after a %s in step %d: %v", name, how, failAt, err)
						continue
					}
					leader(t, s).put(t, "y")
					if got := s.fsm.all(); !slices.Equal(got, []string{"x", "y"}) {
						t.Errorf("%s, after a %s in step %d, the server has %q", name, how, failAt, got)
					}
					nw.stop(s)
				}
			}
		})
	}
}

// The name of a snapshot has the time, and Raft takes the last name. The snapshot of a recovery has to win over one of the same entry.
//
// What we rely on in Raft: of two snapshots of the same entry, it takes the one with the later time in its name.
// Why: after the clock was set back, peers.json would have no effect.
func TestARecoveryWhileTheClockIsBehind(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) { // each bubble begins at the same time
		time.Sleep(week)
		if err := os.CopyFS(dir, os.DirFS(stoppedServer(t, 3, true, nil))); err != nil {
			t.Fatal(err)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		writeFile(t, filepath.Join(dir, "raft", "peers.json"), `[{"id": "server-0", "address": "10.0.0.1:8300"}]`)
		nw := newNetwork(t)
		for _, start := range []string{"the recovery", "the next start"} {
			s := nw.start("server-0", dir, nil)
			if servers := s.Servers(); len(servers) != 1 {
				t.Fatalf("after %s, the servers are %v", start, servers)
			}
			if got := leader(t, s).fsm.all(); !slices.Equal(got, []string{"x"}) {
				t.Errorf("after %s, the server has %q", start, got)
			}
			nw.stop(s)
		}
	})
}

// The only server has a damaged file. The error says how to start with the rest of the data, and when moving it away loses it.
func TestAdviceForTheOnlyCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		old := stoppedServer(t, 1, true, nil)
		for _, c := range []struct{ damaged, content, advice string }{
			{"end.json", "", "delete "},
			{"end.json", `{"last_index": 99}`, "delete "},
			{"snapshots/*/meta.json", "", "move only "},
			{"snapshots/*/state.bin", "[]", "move only "},
		} {
			dir, nw := copyTree(t, old), newNetwork(t)
			files, _ := filepath.Glob(filepath.Join(dir, "raft", c.damaged))
			writeFile(t, files[0], c.content)
			named := files[0]
			if c.damaged != "end.json" {
				named = filepath.Dir(named)
			}
			_, err := nw.open("server-0", dir, nil)
			if err == nil || !strings.Contains(err.Error(), c.advice+named) || !strings.Contains(err.Error(), "only server, that loses all data") {
				t.Errorf("%+v: %v", c, err)
			}
			remove(t, named)
			s := leader(t, nw.start("server-0", dir, nil))
			if got := s.fsm.all(); !slices.Equal(got, []string{"x"}) {
				t.Errorf("%+v: the server has %q", c, got)
			}
			nw.stop(s)
		}
	})
}

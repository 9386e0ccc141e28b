package fsm_test

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/fsm/oldformat"
	"lictor/agent/server/state"
)

// format1Snapshots has the number of entries after which each stored log of format 1 was saved as a snapshot. Together, the snapshots have
// every type of record. No program writes these files again.
var format1Snapshots = map[string]int{"examples": 38, "random-0": 876, "random-1": 956, "random-2": 643}

func format1File(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", "format1", name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// format1Log returns a stored log. Each line of its file has a description and a quoted entry.
func format1Log(t testing.TB, name string) (log []*raft.Log) {
	t.Helper()
	var text []byte
	if name == "examples" {
		text, _, _ = bytes.Cut(format1File(t, "examples.txt"), []byte("snapshot: SHA-256"))
	} else {
		z, err := gzip.NewReader(bytes.NewReader(format1File(t, name+".log.gz")))
		if err == nil {
			text, err = io.ReadAll(z)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for line := range strings.Lines(string(text)) {
		_, quoted, _ := strings.Cut(strings.TrimSpace(line), ": ")
		data, err := strconv.Unquote(quoted)
		if err != nil {
			t.Fatalf("%s, line %d: %v", name, len(log)+1, err)
		}
		log = append(log, &raft.Log{Index: uint64(len(log) + 1), Type: raft.LogCommand, Data: []byte(data)})
	}
	return log
}

// logOfBothFormats returns n entries of format 1, and the entries for n further requests. Today's leader appends those directly. Among them
// is the entry with which 1505795a ends format 1.
func logOfBothFormats(t testing.TB, n int) []*raft.Log {
	end := fsm.MetadataEntry(state.MetadataChange{Key: state.LictorPrefix + "format", Value: []byte("2")})
	log := slices.Concat(format1Log(t, "random-1")[:n], slices.Insert(randomLog(t, 8, n), n/2, &raft.Log{Type: raft.LogCommand, Data: end}))
	for i, e := range log {
		e.Index = uint64(i + 1)
	}
	return log
}

// allObjects describes everything in a state, including the indexes of all scopes.
func allObjects(t *testing.T, f *fsm.FSM) (objects []string) {
	s := f.State().Snapshot()
	defer s.Close()
	for obj := range s.All() {
		b, err := json.Marshal(obj)
		if err != nil {
			t.Fatal(err)
		}
		objects = append(objects, fmt.Sprintf("%T %s", obj, b))
	}
	return objects
}

// Entries of format 1 have the effect that they had when they were written, and a snapshot of format 1 is restored whole.
func TestFormat1LogGivesItsSnapshot(t *testing.T) {
	t.Parallel()
	for name, entries := range format1Snapshots {
		replayed, restored := newFSM(t), newFSM(t)
		replayed.ApplyBatch(format1Log(t, name)[:entries])
		load(t, restored, format1File(t, name+".snap"))
		if got, want := allObjects(t, replayed), allObjects(t, restored); !slices.Equal(got, want) {
			t.Errorf("%s: the log gives\n%s\nand the snapshot has\n%s", name, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
	if sum := fmt.Appendf(nil, "SHA-256 %x\n", sha256.Sum256(format1File(t, "examples.snap"))); !bytes.HasSuffix(format1File(t, "examples.txt"), sum) {
		t.Error("examples.snap is not the snapshot that examples.txt names")
	}
}

// A server writes its next snapshot in format 2, and so does an operator's restore. Neither loses an object.
func TestFormat1SurvivesInFormat2(t *testing.T) {
	t.Parallel()
	for name := range format1Snapshots {
		saved, old, restarted := format1File(t, name+".snap"), newFSM(t), newFSM(t)
		load(t, old, saved)
		load(t, restarted, snapshot(t, old))
		after := map[string]*fsm.FSM{"a restart": restarted}
		for _, withACL := range []bool{false, true} {
			after[fmt.Sprint("a restore with -acl=", withACL)] = restoreInto(t, old, saved, withACL, 9000)
		}
		for what, f := range after {
			got := contents(f)
			for object, want := range contents(old) {
				if isUse := strings.HasPrefix(object, "uses of"); !isUse && got[object] != want { // see TestMergeOfTokenUses
					t.Errorf("%s: after %s, %s is\n%s\nwant\n%s", name, what, object, got[object], want)
				}
			}
		}
	}
}

// A snapshot of format 1 has a checksum of its own, so Restore finds damage anywhere.
func TestDamagedSnapshotOfFormat1IsRefused(t *testing.T) {
	t.Parallel()
	good, f := format1File(t, "examples.snap"), newFSM(t)
	before := f.State()
	refused := func(what string, b []byte, want error) error {
		t.Helper()
		err := restore(f, b)
		if !errors.Is(err, want) || f.State() != before {
			t.Fatalf("%s: %v", what, err)
		}
		return err
	}
	other := bytes.Clone(good)
	other[len(oldformat.SnapshotMagic)] = 7
	if text := refused("another version", other, fsm.ErrSnapshotVersion).Error(); !strings.Contains(text, "version 7") || !strings.Contains(text, "version 1") {
		t.Errorf("both versions are named: %s", text)
	}
	refused("more", append(bytes.Clone(good), 0), fsm.ErrSnapshotCorrupt)
	current := before.Snapshot()
	defer current.Close()
	for i := range good {
		refused(fmt.Sprintf("cut at %d", i), good[:i], fsm.ErrSnapshotCorrupt)
		if _, err := fsm.Merge(io.Discard, bytes.NewReader(good[:i]), current, false, 0); !errors.Is(err, fsm.ErrSnapshotCorrupt) {
			t.Fatalf("merge, cut at %d: %v", i, err)
		}
		if i != len(oldformat.SnapshotMagic) {
			b := bytes.Clone(good)
			b[i] ^= 1
			refused(fmt.Sprintf("a changed bit at %d", i), b, fsm.ErrSnapshotCorrupt)
		}
	}
}

func TestFormat1IsNotPortable(t *testing.T) {
	t.Parallel()
	stored := format1File(t, "examples.snap")
	r, ok, err := fsm.Portable(bytes.NewReader(stored), false)
	if ok || err != nil {
		t.Fatal(ok, err)
	}
	if b, err := io.ReadAll(r); err != nil || !bytes.Equal(b, stored) {
		t.Errorf("it has changed, %v", err)
	}
}

package fsm_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/fsm/oldformat"
	"lictor/rpc/wire"
)

// FuzzLogEntry applies any bytes as a log entry. Either the entry is applied, and the state
// can be saved and restored. Or the machine halts with an error, and the state is unchanged.
func FuzzLogEntry(f *testing.F) {
	for _, e := range slices.Concat(randomLog(f, 4, 40), format1Log(f, "examples")) {
		f.Add(e.Data)
	}
	byConsul := map[byte][]byte{} // the last entry of each type
	for _, e := range slices.Concat(capturedLog(f, "random"), capturedLog(f, "acl-mesh")) {
		if e.Type == raft.LogCommand && len(e.Extensions) == 0 {
			byConsul[e.Data[0]] = e.Data
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(byConsul)) {
		f.Add(byConsul[kind])
	}
	withID, err := newFSM(f).Encode(fsm.KVS, &fsm.Identified{Request: set("k", "v"), ID: fsm.WriteID{Key: [16]byte{1}}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(withID.Entries[0])
	f.Add([]byte{8, 0x81, 0xa3, 'O', 'p', 's', 0xdd, 0x7f, 0xff, 0xff, 0xff, 0xc0})
	f.Add(append([]byte{0}, bytes.Repeat([]byte{0x91}, 1000)...))
	f.Add([]byte{2, 1, 0xdd, 0xff, 0xff, 0xff, 0xff})
	f.Add([]byte{8, 1, 0x81, 0xa3, 'O', 'p', 's', 0xdd, 0x7f, 0xff, 0xff, 0xff, 0xc0})
	f.Add(append([]byte{0, 1}, bytes.Repeat([]byte{0x91}, 1000)...))
	f.Fuzz(func(t *testing.T, data []byte) {
		m := newFSM(t)
		m.ApplyBatch(randomLog(t, 4, 15))
		before := allObjects(t, m)
		halted := false
		func() {
			defer func() {
				p := recover()
				if p == nil {
					return
				}
				err, ok := p.(error)
				if halted = true; !ok || !strings.HasPrefix(err.Error(), "fsm: log entry 99: ") {
					panic(p)
				}
			}()
			m.Apply(&raft.Log{Index: 99, Type: raft.LogCommand, Data: data})
		}()
		after := snapshot(t, m)
		if halted && !slices.Equal(before, allObjects(t, m)) {
			t.Error("it has halted and changed something")
		}
		again := newFSM(t)
		if err := restore(again, after); err != nil {
			t.Errorf("what was applied cannot be restored: %v", err)
		} else if !bytes.Equal(snapshot(t, again), after) {
			t.Error("a restore gives another state")
		}
		// The state can still be read and changed.
		m.State().Overview(nil)
		m.Apply(entry(t, 100, fsm.Deregister, wire.DeregisterRequest{Node: "a"}))
	})
}

// FuzzSnapshot restores any bytes as a snapshot. They are restored, or refused with one
// of the errors of the package.
func FuzzSnapshot(f *testing.F) {
	for _, good := range append(liveSnapshots(f), format1File(f, "random-1.snap")) {
		f.Add(good)
		f.Add(good[:len(good)/2])
	}
	f.Add(append([]byte(oldformat.SnapshotMagic+"\x01\x05"), 0xff, 0xff, 0xff, 0xff, 0x03))
	f.Fuzz(func(t *testing.T, data []byte) {
		m := newFSM(t)
		old := m.State()
		err := restore(m, data)
		if err == nil {
			m.State().Overview(nil)
			m.ApplyBatch(randomLog(t, 6, 20))
			return
		}
		if !errors.Is(err, fsm.ErrSnapshotCorrupt) && !errors.Is(err, fsm.ErrSnapshotVersion) {
			t.Errorf("%v", err)
		}
		if m.State() != old {
			t.Error("it was refused and restored")
		}
	})
}

// liveSnapshots returns a snapshot as a server stores it, the same one as an archive has it, and one of Consul.
func liveSnapshots(t testing.TB) [][]byte {
	m := newFSM(t)
	m.ApplyBatch(randomLog(t, 5, 120))
	stored := snapshot(t, m)
	return [][]byte{stored, portable(t, stored), capturedState(t, "acl-mesh.snap")}
}

// FuzzSnapshotRecord restores a snapshot that has the node "a", and one record of any bytes.
func FuzzSnapshotRecord(f *testing.F) {
	for _, good := range liveSnapshots(f) {
		_, records := splitRecords(f, good)
		seeds := map[byte]int{}
		for _, r := range records {
			if seeds[r[0]]++; seeds[r[0]] <= 6 {
				f.Add(r[0], r[1:])
			}
		}
	}
	m := newFSM(f)
	commit(f, m, 1, fsm.Register, wire.RegisterRequest{Node: "a", Address: "10.0.0.1"})
	valid := snapshot(f, m)
	f.Fuzz(func(t *testing.T, kind byte, body []byte) { useIfRestored(t, slices.Concat(valid, []byte{kind}, body)) })
}

// FuzzSnapshotRecordOfFormat1 restores a snapshot of format 1 that is valid except for one record of any bytes.
func FuzzSnapshotRecordOfFormat1(f *testing.F) {
	for b := format1File(f, "random-1.snap")[len(oldformat.SnapshotMagic)+1:]; b[0] != 0; {
		n, used := binary.Uvarint(b[1:])
		end := 1 + used + int(n)
		f.Add(b[0], b[1+used:end])
		b = b[end:]
	}
	f.Add(byte(3), []byte{0x81, 0xa4, 'N', 'o', 'd', 'e', 0xa1, 'a'})
	f.Fuzz(func(t *testing.T, kind byte, body []byte) {
		b := append([]byte(oldformat.SnapshotMagic+"\x01"), kind)
		b = append(binary.AppendUvarint(b, uint64(len(body))), body...)
		crc := crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
		b = binary.BigEndian.AppendUint64(append(b, 0, 12), 1)
		useIfRestored(t, binary.BigEndian.AppendUint32(b, crc))
	})
}

// useIfRestored checks that a snapshot is either refused as corrupt, or gives a state that can be read, changed and saved.
func useIfRestored(t *testing.T, saved []byte) {
	m := newFSM(t)
	if err := restore(m, saved); err != nil {
		if !errors.Is(err, fsm.ErrSnapshotCorrupt) {
			t.Errorf("%v", err)
		}
		return
	}
	m.State().Overview(nil)
	m.State().NodeDump(nil)
	m.ApplyBatch(randomLog(t, 8, 20))
	if err := restore(newFSM(t), snapshot(t, m)); err != nil {
		t.Errorf("what was restored cannot be restored again: %v", err)
	}
}

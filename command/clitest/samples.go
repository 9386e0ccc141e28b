package clitest

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/rpc/wire"
)

// InUTF16 returns an ASCII text in UTF-16 with a byte order mark, as PowerShell saves it.
func InUTF16(text string) string {
	out := []byte("\xff\xfe")
	for _, c := range []byte(text) {
		out = append(out, c, 0)
	}
	return string(out)
}

// KeyA and KeyB are gossip keys.
const KeyA, KeyB = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=", "BBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBBA="

// StatusWithRefusals returns the encryption status of an agent that has refused traffic from several addresses.
func StatusWithRefusals() *wire.EncryptionStatus {
	return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{{Node: "me", Report: &wire.EncryptionReport{Troubles: []wire.EncryptionTrouble{
		{Traffic: "gossip", Peer: "10.0.0.3", Count: 2, Reason: "the peer's gossip is plaintext\x1b[2J",
			Last: &wire.EncryptionSeen{AgoSeconds: 3600}},
		{Traffic: "gossip", Peer: "10.0.0.30", Reason: "another's", Last: &wire.EncryptionSeen{}},
		{Traffic: "rpc", Peer: "10.0.0.31", Node: "far", Reason: "their CA", Last: &wire.EncryptionSeen{AgoSeconds: 5}},
		{Traffic: "rpc", Peer: "10.0.0.2", Reason: "no certificate", Count: 1, Last: &wire.EncryptionSeen{AgoSeconds: 59}},
		{Traffic: "gossip", Peer: "::1", Reason: "long over", Last: &wire.EncryptionSeen{AgoSeconds: 61}},
		{Traffic: "gossip", Peer: "10.0.0.32", Reason: "long over", Last: &wire.EncryptionSeen{AgoSeconds: 601}},
	}}}}}
}

// snapshotSink collects the snapshot of a state machine.
type snapshotSink struct{ bytes.Buffer }

func (*snapshotSink) ID() string    { return "x" }
func (*snapshotSink) Cancel() error { return nil }
func (*snapshotSink) Close() error  { return nil }

// MakeSnapshot returns a snapshot of one node and four KV keys, one of which was deleted. The results
// are the archive, and the metadata and the state in it.
func MakeSnapshot(t testing.TB) (packed, meta, state []byte) {
	t.Helper()
	m := fsm.New(hclog.NewNullLogger())
	index := uint64(0)
	put := func(typ fsm.MessageType, msg any) {
		index++
		p, err := m.Encode(typ, msg)
		if err != nil {
			t.Fatal(err)
		}
		if err, ok := m.Apply(&raft.Log{Index: index, Type: raft.LogCommand, Data: p.Entries[0]}).(error); ok {
			t.Fatal(err)
		}
	}
	put(fsm.Register, &wire.RegisterRequest{Node: "n", Address: "10.0.0.1", Service: &wire.NodeService{Service: "web"}})
	for _, key := range []string{"a/b/1", "a/b/2", "a/c", "top"} {
		put(fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte("value")}})
	}
	put(fsm.KVS, &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: "top"}})
	put(fsm.Autopilot, &wire.AutopilotSetConfigRequest{Config: wire.AutopilotConfig{MaxTrailingLogs: 9}})
	put(fsm.Register,
		&wire.RegisterRequest{Node: "n", Address: "10.0.0.1", Check: &wire.HealthCheck{CheckID: "c", Name: "c", Status: "passing"}})
	put(fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate,
		Session: wire.Session{ID: "5e551011-0000-4000-8000-000000000000", Node: "n", Behavior: "release"}})
	put(fsm.CoordinateBatch, []*wire.Coordinate{{Node: "n", Coord: coordinate.NewCoordinate(coordinate.DefaultConfig())}})
	snap, err := m.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var s snapshotSink
	if err := snap.Persist(&s); err != nil {
		t.Fatal(err)
	}
	snap.Release()
	head := &raft.SnapshotMeta{Version: 1, ID: "2-7-1", Index: 7, Term: 2, Size: int64(s.Len())}
	var b bytes.Buffer
	const consulCanRestore = false
	if err := archive.Write(&b, head, bytes.NewReader(s.Bytes()), consulCanRestore); err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(head)
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), text, s.Bytes()
}

package data_test

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestKVSApplyAnswers(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Register(t, e, "n1", "")
	session := servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1"}})
	for _, step := range []struct {
		what  string
		op    wire.KVOp
		entry wire.DirEntry
		want  bool
	}{
		{"a plain set says nothing", wire.KVSet, wire.DirEntry{Key: "a", Value: []byte("1")}, false},
		{"create what is there", wire.KVCAS, wire.DirEntry{Key: "a"}, false},
		{"create", wire.KVCAS, wire.DirEntry{Key: "b"}, true},
		{"delete with another index", wire.KVDeleteCAS, wire.DirEntry{Key: "a", RaftIndex: wire.RaftIndex{ModifyIndex: 1 << 40}}, false},
		{"lock", wire.KVLock, wire.DirEntry{Key: "l", Session: session}, true},
		{"lock again", wire.KVLock, wire.DirEntry{Key: "l", Session: session}, true},
		{"unlock", wire.KVUnlock, wire.DirEntry{Key: "l", Session: session}, true},
		{"lock with the session in upper case", wire.KVLock, wire.DirEntry{Key: "l", Session: strings.ToUpper(session)}, true},
		{"lock again with the session as it is", wire.KVLock, wire.DirEntry{Key: "l", Session: session}, true},
		{"unlock with the session as it is", wire.KVUnlock, wire.DirEntry{Key: "l", Session: session}, true},
		{"unlock what is not locked", wire.KVUnlock, wire.DirEntry{Key: "l", Session: session}, false},
		{"delete", wire.KVDelete, wire.DirEntry{Key: "a"}, false},
		{"delete all", wire.KVDeleteTree, wire.DirEntry{}, false},
	} {
		if got := servertest.ApplyKey(t, e, step.op, step.entry); got != step.want {
			t.Errorf("%s: %v, want %v", step.what, got, step.want)
		}
	}
	if got := servertest.AnswerTo[wire.IndexedKeyList](t, e, "KVS.ListKeys", &wire.KeyListRequest{}); len(got.Keys) != 0 {
		t.Errorf("left over: %v", got.Keys)
	}
	for _, row := range []struct {
		op    wire.KVOp
		entry wire.DirEntry
		want  string
	}{
		{wire.KVSet, wire.DirEntry{}, "Must provide key"},
		{wire.KVDelete, wire.DirEntry{}, "Must provide key"},
		{wire.KVGet, wire.DirEntry{Key: "a"}, "Invalid KVS operation 'get'"},
		{"", wire.DirEntry{Key: "a"}, "Invalid KVS operation ''"},
		{"steal", wire.DirEntry{Key: "a"}, "Invalid KVS operation 'steal'"},
		{wire.KVLock, wire.DirEntry{Key: "a", Session: "x"}, `raft apply failed: invalid session "x"`},
	} {
		servertest.Refused(t, e, "KVS.Apply", &wire.KVSRequest{Op: row.op, DirEnt: row.entry}, row.want)
	}
}

func TestKVSReads(t *testing.T) {
	e, _ := servertest.Alone(t)
	for _, key := range []string{"a", "d/1", "d/2", "d/e/3"} {
		servertest.Set(t, e, key, "v")
	}
	if got := servertest.AnswerTo[wire.IndexedDirEntries](t, e, "KVS.List", &wire.KeyRequest{Key: "d/"}); len(got.Entries) != 3 {
		t.Errorf("list: %+v", got.Entries)
	}
	keys := servertest.AnswerTo[wire.IndexedKeyList](t, e, "KVS.ListKeys", &wire.KeyListRequest{Prefix: "d/", Seperator: "/"})
	if strings.Join(keys.Keys, " ") != "d/1 d/2 d/e/" {
		t.Errorf("keys: %v", keys.Keys)
	}
}

// A follower can forward the largest value that the HTTP API accepts, alone and in a
// transaction.
func TestLargeValues(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a", "b")
	value := bytes.Repeat([]byte{0xfe}, 512<<10)
	follower := nodes[1].Methods
	servertest.ApplyKey(t, follower, wire.KVSet, wire.DirEntry{Key: "big", Value: value})
	if got := servertest.Get(t, follower, wire.KeyRequest{Key: "big"}); !bytes.Equal(got.Entries[0].Value, value) {
		t.Error("the value came back another")
	}
	ops := []*wire.TxnOp{{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: "big2", Value: value}}}}
	for range 127 {
		ops = append(ops, &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: strings.Repeat("k", 100)}}})
	}
	if got := servertest.AnswerTo[wire.TxnResponse](t, follower, "Txn.Apply", &wire.TxnRequest{Ops: ops}); got.Errors != nil {
		t.Errorf("got %+v", got.Errors)
	}
}

// If a session ends while it holds a lock, nobody can lock the key until the lock-delay has
// passed. Other writes to the key succeed.
func TestLockDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Register(t, e, "n1", "")
		create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", LockDelay: 15 * time.Second}}
		lost, next := servertest.AnswerTo[string](t, e, "Session.Apply", create), servertest.AnswerTo[string](t, e, "Session.Apply", create)
		if !servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: lost}) {
			t.Fatal("not locked")
		}
		servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: lost}})
		r.Locked(func() { r.Applies = 0 })
		if servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: next}) {
			t.Error("locked within the lock-delay")
		}
		op := &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVLock, DirEnt: wire.DirEntry{Key: "l", Session: next}}}
		got := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{op}})
		if len(got.Errors) != 1 || !strings.Contains(got.Errors[0].What, "due to lock delay") {
			t.Errorf("in a transaction: %+v", got)
		}
		r.Locked(func() {
			if r.Applies != 0 {
				t.Errorf("%d entries were written for a lock that is delayed", r.Applies)
			}
		})
		servertest.Set(t, e, "l", "v")
		time.Sleep(14 * time.Second)
		if servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: next}) {
			t.Error("locked within the lock-delay")
		}
		time.Sleep(2 * time.Second)
		if !servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: next}) {
			t.Error("not locked after the lock-delay")
		}
	})
}

// The lock-delay of a session that has ended is for others, not for the one that holds the lock by now.
// A server that has just started may know such a delay from its log.
func TestLockDelayIsNotForTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Register(t, e, "n1", "")
		create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", LockDelay: 15 * time.Second}}
		lost, holder := servertest.AnswerTo[string](t, e, "Session.Apply", create), servertest.AnswerTo[string](t, e, "Session.Apply", create)
		servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: lost})
		servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: lost}})
		lock := wire.DirEntry{Key: "l", Session: holder}
		if taken, err := r.Apply(t.Context(), fsm.KVS, &wire.KVSRequest{Op: wire.KVLock, DirEnt: lock}); taken != true || err != nil {
			t.Fatal(taken, err)
		}
		if !servertest.ApplyKey(t, e, wire.KVLock, lock) {
			t.Error("the holder cannot lock its key again")
		}
		got := servertest.AnswerTo[wire.TxnResponse](t, e, "Txn.Apply", &wire.TxnRequest{Ops: []*wire.TxnOp{{KV: &wire.TxnKVOp{Verb: wire.KVLock, DirEnt: lock}}}})
		if got.Errors != nil {
			t.Errorf("in a transaction: %+v", got.Errors)
		}
	})
}

// The leader refuses a lock that another session holds, without a log entry. A server that
// is no longer the leader does not answer.
func TestLockThatIsTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Alone(t)
		servertest.Register(t, e, "n1", "")
		create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1"}}
		holder, other := servertest.AnswerTo[string](t, e, "Session.Apply", create), servertest.AnswerTo[string](t, e, "Session.Apply", create)
		servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: holder})
		r.Locked(func() { r.Applies, r.Verified = 0, 0 })
		if servertest.ApplyKey(t, e, wire.KVLock, wire.DirEntry{Key: "l", Session: other}) {
			t.Error("two sessions hold the lock")
		}
		r.Locked(func() {
			if r.Applies != 0 || r.Verified != 1 {
				t.Errorf("%d entries, leadership verified %d times; want 0 and 1", r.Applies, r.Verified)
			}
		})
		servertest.Refused(t, e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: "l", Session: "gone"}},
			`raft apply failed: invalid session "gone"`)
		r.Locked(func() { r.Refuse = wire.ErrNoLeader })
		servertest.Refused(t, e, "KVS.Apply", &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: "l", Session: other}}, "No cluster leader")
	})
}

func BenchmarkKVSGet(b *testing.B) {
	e, _ := servertest.Alone(b)
	servertest.Set(b, e, "a", "value")
	req := &wire.KeyRequest{Key: "a"}
	b.ReportAllocs()
	for b.Loop() {
		var reply wire.IndexedDirEntries
		if err := e.Call(b.Context(), "KVS.Get", req, &reply); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkHealthServiceNodes(b *testing.B) {
	e, _ := servertest.Alone(b)
	for i := range 50 {
		servertest.Register(b, e, "n"+strings.Repeat("x", i), "web", "common")
	}
	req := &wire.ServiceSpecificRequest{ServiceName: "web"}
	b.ReportAllocs()
	for b.Loop() {
		var reply wire.IndexedCheckServiceNodes
		if err := e.Call(b.Context(), "Health.ServiceNodes", req, &reply); err != nil || len(reply.Nodes) != 50 {
			b.Fatal(err, len(reply.Nodes))
		}
	}
}

// Reading a large value from the network and from the log does not copy it too often.
func TestLargeValuesAreReadInOnePiece(t *testing.T) {
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{})
	c.Lead(n.Raft)
	req := &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a", Value: bytes.Repeat([]byte("x"), 512<<10)}}
	allocated := expect.Allocated(t, func() {
		if err := n.Pool.Call(servertest.Context(t), n.Target, "KVS.Apply", req, nil); err != nil {
			t.Fatal(err)
		}
	})
	if mib := allocated >> 20; mib > 32 {
		t.Errorf("writing 512 KiB allocated %d MiB", mib)
	}
}

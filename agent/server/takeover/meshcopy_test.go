package takeover_test

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// withConfigEntry returns a state machine in a takeover, whose only config entry has this name.
func withConfigEntry(name string) *fsm.FSM {
	f := fsm.New(hclog.NewNullLogger())
	w := f.State().Begin()
	w.PutConsulObject(1, state.KindFederation, "dc1", map[string]any{"Datacenter": "dc1"})
	w.PutConsulObject(1, state.KindConfigEntry, "service-defaults/"+name, map[string]any{"Name": name})
	w.Commit()
	return f
}

// archiveOf returns the archive of a snapshot that covers the log up to index.
func archiveOf(t *testing.T, f *fsm.FSM, index uint64) []byte {
	t.Helper()
	var sink servertest.Sink
	var out bytes.Buffer
	s, err := f.Snapshot()
	if err == nil {
		err = s.Persist(&sink)
	}
	if err == nil {
		err = archive.Write(&out, &raft.SnapshotMeta{Version: 1, ID: "s", Index: index, Term: 1, Size: int64(sink.Len())}, &sink, true)
	}
	if err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// Every pair of other servers: this server copies if one of them can give the data, waits if one may do so later, and otherwise keeps
// its draft. While Consul is up, Lictor does not count. A server of Consul that joins later gives the copy in each case.
func TestMeshCopier(t *testing.T) {
	t.Parallel()
	const changedAt = 10
	type outcome int
	const (
		keeps outcome = iota
		waits
		copies
	)
	member := func(build string, status serf.MemberStatus) members.Member {
		return members.Parse(serf.Member{Status: status, Tags: map[string]string{"build": build}})
	}
	lictorBuild := servertest.ServerMember("a", "a", "127.0.0.1:1").Tags["build"]
	consul, lictor := member("1.14.0:abc", serf.StatusAlive), member(lictorBuild, serf.StatusAlive)
	current, outdated := archiveOf(t, withConfigEntry("copy"), changedAt), archiveOf(t, withConfigEntry("outdated"), changedAt-1)
	type server struct {
		name    string
		member  members.Member
		archive []byte
		err     error // without an archive and an error, the server hangs
		leadsTo outcome
	}
	servers := []server{
		{"Consul", consul, current, nil, copies},
		{"Lictor with a copy", lictor, current, nil, copies},
		{"Consul that is behind", consul, outdated, nil, waits},
		{"Consul that is cut off during the download", consul, current[:len(current)-20], nil, waits},
		{"Consul that hangs", consul, nil, nil, waits},
		{"Consul that is down", member("1.14.0:abc", serf.StatusFailed), nil, syscall.ECONNREFUSED, waits},
		{"a server that gossip does not know", members.Member{}, nil, syscall.ECONNREFUSED, waits},
		{"Lictor that restarts", lictor, nil, syscall.ECONNREFUSED, waits},
		{"Consul that refuses the token", consul, nil, rpc.RemoteError(wire.ErrPermissionDenied), waits},
		{"Lictor that refuses the token", lictor, nil, rpc.RemoteError(wire.ErrPermissionDenied), keeps},
		{"Lictor with a draft", lictor, nil, rpc.RemoteError("take a snapshot: " + wire.ErrMeshDraft), keeps},
		{"Lictor that is down", member(lictorBuild, serf.StatusFailed), nil, syscall.ECONNREFUSED, keeps},
	}
	run := func(t *testing.T, others ...server) {
		f, want := withConfigEntry("draft"), keeps
		f.Apply(&raft.Log{Index: changedAt, Data: []byte{35, 0x0a, 0}}) // a peering
		var peers []takeover.Peer
		consulIsUp := slices.ContainsFunc(others, func(s server) bool { return s.member.Alive() && !s.member.IsLictor() })
		for i, s := range others {
			peers = append(peers, takeover.Peer{Addr: strconv.Itoa(i), Member: s.member})
			if !consulIsUp || !s.member.IsLictor() {
				want = max(want, s.leadsTo)
			}
		}
		others = append(others, servers[0]) // it joins after joinsAfter
		const joinsAfter = 3 * time.Minute
		begun := time.Now()
		currentPeers := func() []takeover.Peer {
			if time.Since(begun) < joinsAfter {
				return peers
			}
			return []takeover.Peer{{Addr: strconv.Itoa(len(peers)), Member: consul}}
		}
		persisted := make(chan struct{}, 1)
		copier := takeover.NewMeshCopier(takeover.MeshConfig{
			FSM: f, CaughtUp: func() bool { return true }, Others: currentPeers,
			ReplicationToken: func() string { return "" }, Announce: func() {}, Log: hclog.NewNullLogger(),
			Persist: func(context.Context) error { persisted <- struct{}{}; return nil },
			Download: func(ctx context.Context, addr, _ string) (io.ReadCloser, error) {
				i, _ := strconv.Atoi(addr)
				if s := others[i]; s.archive != nil || s.err != nil {
					return io.NopCloser(bytes.NewReader(s.archive)), s.err
				}
				<-ctx.Done()
				return nil, ctx.Err()
			},
		})
		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		running.Go(func() { copier.Run(ctx) })
		time.Sleep(2 * time.Minute)
		synctest.Wait()

		wantEntry := "service-defaults/draft"
		if want == copies {
			wantEntry = "service-defaults/copy"
		}
		_, entries := f.State().ConsulObjects(nil, state.KindConfigEntry)
		if len(entries) != 1 || entries[0].Key != wantEntry || f.MeshIsDraft() != (want == waits) || (len(persisted) > 0) != (want == copies) {
			t.Errorf("entry %s, draft %v, snapshots %d; want outcome %d", entries[0].Key, f.MeshIsDraft(), len(persisted), want)
		}

		time.Sleep(2 * joinsAfter)
		synctest.Wait()
		if _, entries = f.State().ConsulObjects(nil, state.KindConfigEntry); entries[0].Key != "service-defaults/copy" || f.MeshIsDraft() {
			t.Errorf("after Consul is back: entry %s, draft %v", entries[0].Key, f.MeshIsDraft())
		}
	}
	t.Run("alone", func(t *testing.T) { synctest.Test(t, func(t *testing.T) { run(t) }) })
	for _, a := range servers {
		for _, b := range servers {
			t.Run(a.name+", "+b.name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { run(t, a, b) }) })
		}
	}
}

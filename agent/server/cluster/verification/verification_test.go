package verification_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/version"
)

// start runs a server for each letter in names. The first one leads.
func start(t *testing.T, names string) (nodes []*servertest.Node) {
	c := &servertest.Cluster{}
	for _, id := range strings.Split(names, "") {
		nodes = append(nodes, servertest.StartNode(t, c, id, servertest.Options{VerifyEvery: time.Millisecond}))
	}
	c.Lead(nodes[0].Raft)
	servertest.ShareRaft(nodes...)
	announce(nodes, nil)
	servertest.Set(t, nodes[0].Methods, "key", "right")
	return nodes
}

// announce makes the leader see all servers in gossip. builds has the tags of those that run another program.
func announce(nodes []*servertest.Node, builds map[string]string) {
	var all []serf.Member
	for _, n := range nodes {
		m := servertest.ServerMember(n.Raft.ID, n.Raft.ID, n.Raft.Addr)
		m.Tags["build"] = version.Tag()
		if build, ok := builds[n.Raft.ID]; ok {
			m.Tags["build"] = build
		}
		all = append(all, m)
	}
	nodes[0].Raft.See(all...)
}

// damage changes the value of the key on one server.
func damage(t *testing.T, n *servertest.Node, value string) {
	t.Helper()
	if err := n.State().Write(func(w *state.Write) error {
		_, err := w.KVS(1, wire.KVSet, &wire.DirEntry{Key: "key", Value: []byte(value)})
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

type sink struct {
	raft.SnapshotSink
	bytes.Buffer
}

func (*sink) Close() error                  { return nil }
func (s *sink) Write(b []byte) (int, error) { return s.Buffer.Write(b) }

// install gives a server the snapshot of another one, or its own.
func install(t *testing.T, to, from *servertest.Node) {
	t.Helper()
	var file sink
	snapshot, err := from.Raft.FSM.Snapshot()
	if err == nil {
		err = snapshot.Persist(&file)
	}
	if err == nil {
		err = to.Raft.FSM.Restore(io.NopCloser(&file.Buffer))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// problems returns what the leader says about the data of the servers.
func problems(leader *servertest.Node) (text string) {
	for _, p := range leader.Verifier.Problems() {
		text += p.Text
	}
	return text
}

// compare returns the first round in which at least so many servers take part. On a busy machine, a server can be late for a round.
func compare(t *testing.T, leader *servertest.Node, servers int) (r verification.Round) {
	t.Helper()
	expect.Eventually(t, fmt.Sprint(servers, " servers are compared"), func() bool {
		r = leader.Verifier.CompareOnce(t.Context())
		return r.Compared >= servers
	})
	return r
}

func expectRound(t *testing.T, leader *servertest.Node, when string, compared int, want string) {
	t.Helper()
	r := compare(t, leader, compared)
	if got := problems(leader); got != want || r.Compared != compared {
		t.Errorf("%s: %d servers compared: %q, want %d: %q", when, r.Compared, got, compared, want)
	}
}

const (
	differs  = " has other data than the majority of the servers (in: kvs)."
	cDiffers = "c" + differs
)

func TestWhichServersAreNamed(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{ // of the servers a, b, ...
		"111":   "",
		"112":   cDiffers,
		"211":   "a" + differs,
		"123":   "The servers a, b, c have different data, and no majority agrees (in: kvs).",
		"12":    "The servers a, b have different data, and no majority agrees (in: kvs).",
		"1122":  "The servers a, b, c, d have different data, and no majority agrees (in: kvs).",
		"21131": "a" + differs + "d" + differs,
	} {
		nodes := start(t, "abcde"[:len(values)])
		for i, n := range nodes {
			damage(t, n, values[i:i+1])
		}
		applies := nodes[0].Raft.Applies
		expectRound(t, nodes[0], values, len(values), want)
		if nodes[0].Raft.Applies != applies {
			t.Error("the comparison has written to the log")
		}
	}
}

func TestAFindingLastsUntilTheServerIsRebuilt(t *testing.T) {
	t.Parallel()
	nodes := start(t, "abc")
	a, c := nodes[0], nodes[2]
	damage(t, c, "wrong")
	expectRound(t, a, "damaged", 3, cDiffers)
	install(t, c, c)
	expectRound(t, a, "started from its own snapshot", 3, cDiffers)
	install(t, c, a)
	expectRound(t, a, "rebuilt", 3, "")

	damage(t, c, "wrong")
	install(t, c, c)
	expectRound(t, a, "started from a wrong snapshot, at the same index", 3, cDiffers)
	c.Stop()
	expectRound(t, a, "stopped", 2, cDiffers)
	servertest.ShareRaft(nodes[:2]...)
	expectRound(t, a, "removed", 2, "")
}

func TestOtherProgramsAreNotCompared(t *testing.T) {
	t.Parallel()
	nodes := start(t, "abcd")
	damage(t, nodes[2], "of Consul")
	damage(t, nodes[3], "of another release")
	announce(nodes, map[string]string{"c": "1.7.3:'8b4a3d95'", "d": version.Level + ":lictor-0.0.1"})
	expectRound(t, nodes[0], "mixed", 2, "")
}

// After an operator's restore, the leader has new data with the index of the old data.
func TestAServerThatWaitsForARestoredSnapshotIsNotCompared(t *testing.T) {
	t.Parallel()
	nodes := start(t, "ab")
	a, b := nodes[0], nodes[1]
	damage(t, a, "restored")
	install(t, a, a)
	a.Raft.Locked(func() { a.Raft.Applied += 2 })
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	a.Verifier.CompareOnce(ctx)
	if got := problems(a); got != "" {
		t.Error(got)
	}
	install(t, b, a)
	b.Raft.Locked(func() { b.Raft.Applied += 2 })
	expectRound(t, a, "both have the snapshot", 2, "")
}

func TestAnIdleClusterComputesNothing(t *testing.T) {
	t.Parallel()
	leader := start(t, "abc")[0]
	compare(t, leader, 3)
	if r := compare(t, leader, 3); r.Took != 0 {
		t.Errorf("the second round: %+v", r)
	}
}

func TestComparisonWhileWritesGoOn(t *testing.T) {
	t.Parallel()
	nodes := start(t, "abc")
	leader := nodes[0]
	ctx, cancel := context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer cancel()
	tasks.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			servertest.Set(t, leader.Methods, "counter", fmt.Sprint(i))
			time.Sleep(50 * time.Microsecond) // real time: the pace of the load
		}
	})
	for complete := 0; complete < 30; {
		if leader.Verifier.CompareOnce(ctx).Compared == 3 {
			complete++
		}
		if got := problems(leader); got != "" {
			t.Fatal(got)
		}
	}
	damage(t, nodes[2], "wrong")
	tasks.Go(func() { leader.Verifier.Lead(ctx) })
	expect.Eventually(t, "the leader names c", func() bool { return problems(leader) == cDiffers })
	cancel()
	tasks.Wait()
	if got := problems(leader); got != "" {
		t.Errorf("a server that no longer leads reports %q", got)
	}
}

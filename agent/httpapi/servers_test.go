package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/server/servertest"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// servers is a real server as an agent sees it. It notes each call, and a test can make a call fail, or answer in its place.
type servers struct {
	t       testing.TB
	call    func(ctx context.Context, method string, args, reply any) error
	raft    *servertest.FakeRaft
	changes atomic.Int64

	mu      sync.Mutex // guards the fields below
	calls   map[string]int
	args    map[string]any // of the last call of a method
	waiting int            // calls that wait for a change
	err     error          // of every call
	// refuse has the errors of single methods, and replies has what others answer.
	refuse  map[string]error
	replies map[string]any
	// acl answers the methods for access control.
	acl func(method string, args, reply any) error
	// agreeing servers answer every call with an empty reply. So each error is one that the API has found itself.
	agreeing bool
	meta     func(*wire.QueryMeta) // changes that of every reply; may be nil
	archive  []byte                // of the last restore
	unclosed int                   // restores whose answer was not closed
}

func newServers(t testing.TB) *servers {
	methods, raft := servertest.Alone(t)
	// These methods need gossip, other servers or a CA.
	replies := map[string]any{
		wire.MethodStatusPeers:            []string{"10.0.0.1:8300"},
		wire.MethodCatalogListDatacenters: []string{"dc1", "dc2"},
		wire.MethodConnectCARoots: wire.IndexedCARoots{ActiveRootID: "ca", TrustDomain: "id.consul", Roots: []*wire.CARoot{
			{ID: "before", RootCert: string(oldCA().Cert)}, {ID: "ca", Name: "new", RootCert: string(newCA().Cert), Active: true},
		}},
		wire.MethodAuthorityCreateToken:     wire.CreateJoinTokenReply{ID: "id1", Token: "lictor-join-secret", Expires: time.Unix(1, 0).UTC()},
		wire.MethodAuthorityTrustDatacenter: wire.TrustDatacenterReply{},
		wire.MethodAuthorityListMembers:     wire.RosterList{},
		wire.MethodAuthorityListTokens:      wire.IndexedJoinTokens{},
		wire.MethodAuthorityRevokeToken:     nil,
		wire.MethodSecureEvict:              wire.EvictReply{Known: true, Keys: &wire.RotateKeysReply{Agents: 2}, Removed: true},
	}
	return &servers{t: t, call: methods.Call, raft: raft, calls: map[string]int{}, args: map[string]any{}, replies: replies}
}

// RPC implements Backend. The server also answers for dc2.
func (s *servers) RPC(ctx context.Context, method string, args, reply any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls[method]++
	s.args[method] = args
	if err := cmp.Or(s.err, s.refuse[method]); err != nil {
		return err
	}
	if m, ok := reply.(interface{ Meta() *wire.QueryMeta }); ok && s.meta != nil {
		defer s.meta(m.Meta())
	}
	switch given, ok := s.replies[method]; {
	case given != nil:
		reflect.ValueOf(reply).Elem().Set(reflect.ValueOf(given))
		return nil
	case strings.HasPrefix(method, "ACL."):
		return s.acl(method, args, reply)
	case ok || s.agreeing:
		return nil
	}
	sent := reflect.New(reflect.TypeOf(args).Elem())
	sent.Elem().Set(reflect.ValueOf(args).Elem())
	if dc := sent.Elem().FieldByName("Datacenter"); dc.IsValid() && dc.String() == "dc2" {
		dc.SetString("dc1")
	}
	if read, ok := args.(wire.ReadRequest); ok && read.Options().MinQueryIndex > 0 {
		s.waiting++
		defer func() { s.waiting-- }()
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	return s.call(ctx, method, sent.Interface(), reply)
}

// locked changes or reads the fields while calls may run.
func (s *servers) locked(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

// count returns how often a method was called.
func (s *servers) count(method string) (n int) {
	s.locked(func() { n = s.calls[method] })
	return n
}

func (s *servers) waits() (n int) {
	s.locked(func() { n = s.waiting })
	return n
}

func lastCall[T any](t testing.TB, s *servers, method string) T {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	args, ok := s.args[method].(T)
	if !ok {
		t.Fatalf("%s was called with %T", method, s.args[method])
	}
	return args
}

// apply writes without the API, and returns the index of the write.
func (s *servers) apply(ops ...*wire.TxnOp) uint64 {
	s.t.Helper()
	var reply wire.TxnResponse
	if err := s.call(context.Background(), wire.MethodTxnApply, &wire.TxnRequest{Ops: ops}, &reply); err != nil || len(reply.Errors) > 0 {
		s.t.Fatal(err, string(apijson.AppendJSON(nil, reply.Errors)))
	}
	return reply.Results[0].KV.ModifyIndex
}

func setKey(key string, value []byte) *wire.TxnOp {
	return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: value}}}
}

// change changes the key "k/changes", the node "changes", and its service "web" at one index, which it returns.
func (s *servers) change() uint64 {
	s.t.Helper()
	n := fmt.Sprint(s.changes.Add(1))
	return s.apply(setKey("k/changes", []byte(n)),
		&wire.TxnOp{Node: &wire.TxnNodeOp{Verb: "set", Node: wire.Node{Node: "changes", Address: "10.0.0.1", Meta: map[string]string{"n": n}}}},
		&wire.TxnOp{Service: &wire.TxnServiceOp{Verb: "set", Node: "changes", Service: wire.NodeService{ID: "web", Service: "web", Tags: []string{n}}}})
}

// fail makes every call fail from now on, or with nil none. Calls that wait end with a change.
func (s *servers) fail(err error) {
	s.locked(func() { s.err = err })
	s.change()
}

func (s *servers) register(req *wire.RegisterRequest) {
	s.t.Helper()
	must(s.t, s.call(context.Background(), wire.MethodCatalogRegister, req, &wire.Empty{}))
}

// save returns a function that puts the server back to its present state.
func (s *servers) save() (restore func()) {
	snapshot, err := s.raft.FSM.Snapshot()
	must(s.t, err)
	defer snapshot.Release()
	var saved servertest.Sink
	must(s.t, snapshot.Persist(&saved))
	return func() { must(s.t, s.raft.FSM.Restore(io.NopCloser(&saved))) }
}

// Snapshot implements Backend. A saved archive is the one from the last restore.
func (s *servers) Snapshot(_ context.Context, req *wire.SnapshotRequest, in io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.args["Snapshot"] = req
	switch {
	case s.err != nil:
		return nil, nil, s.err
	case req.Op == wire.SnapshotList || req.Op == wire.SnapshotFetch:
		return &wire.SnapshotResponse{}, io.NopCloser(strings.NewReader("{}")), nil
	case req.Op == wire.SnapshotSave:
		return &wire.SnapshotResponse{QueryMeta: wire.QueryMeta{Index: 10}}, io.NopCloser(bytes.NewReader(s.archive)), nil
	}
	b, err := io.ReadAll(in)
	if err != nil {
		return nil, nil, err
	}
	if strings.HasPrefix(string(b), "junk") {
		return nil, nil, errors.New("failed to decompress snapshot: gzip: invalid header")
	}
	s.archive = b
	s.unclosed++
	return &wire.SnapshotResponse{}, restored{s}, nil
}

// restored is the empty result of a restore. The caller must close it.
type restored struct{ s *servers }

func (restored) Read([]byte) (int, error) { return 0, io.EOF }

func (r restored) Close() error {
	r.s.locked(func() { r.s.unclosed-- })
	return nil
}

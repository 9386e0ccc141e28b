package rehearsal

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/state"
	"lictor/agent/services/registry"
	"lictor/agent/trust/authority"
	"lictor/internal/memory"
)

// standby is an in-process server with the state of a snapshot. It has the state machine, the RPC methods and the HTTP API
// of a real server. It has no port, no gossip, no Raft and no leader duties. So it makes and accepts no connections, and
// its state never changes. It runs no goroutines.
type standby struct {
	state   *state.Store
	methods *server.Methods
	api     API // may read everything
	info    Snapshot
}

// A rehearsal takes about this much memory for each byte of a snapshot, and for each of its records.
const (
	memoryPerByte   = 3
	memoryPerRecord = 4 << 10
)

var errTooLittleMemory = errors.New("not enough memory")

// checkMemory returns an error if a rehearsal could exhaust the memory of this machine, which may be one of the cluster's servers.
func checkMemory(bytes int64, records int) error {
	size, err := memory.Read()
	need := memoryPerByte*bytes + memoryPerRecord*int64(records)
	if freeIsKnown := err == nil; freeIsKnown && need > int64(size.Free) {
		return fmt.Errorf("%w: it needs about %d MiB, and this machine has %d MiB free: run it on another machine",
			errTooLittleMemory, need>>20, size.Free>>20)
	}
	return nil
}

// Save saves a snapshot of the cluster, and unpacks it. It retries if the response is truncated, which sometimes happens
// with Consul 1.7. The caller closes the archive.
func Save(ctx context.Context, cluster API) (a *archive.Archive, err error) {
	err = retry(ctx, func() error {
		resp, err := cluster.open(ctx, "/v1/snapshot", "")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if a, err = archive.Open(resp.Body, "", archive.AnySize); err != nil {
			return fmt.Errorf("read the snapshot: %w", err)
		}
		return nil
	})
	return a, err
}

// stateOf returns a reader of the state in an archive, which fails when ctx has ended.
func stateOf(ctx context.Context, a *archive.Archive) io.ReadCloser {
	return io.NopCloser(interruptible{ctx, a.State()})
}

type interruptible struct {
	ctx context.Context
	io.Reader
}

func (r interruptible) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.Reader.Read(b)
}

// restore returns a server with the state in an archive.
func restore(ctx context.Context, a *archive.Archive) (*standby, error) {
	begun := time.Now()
	machine := fsm.New(hclog.NewNullLogger())
	if err := machine.Restore(stateOf(ctx, a)); err != nil {
		return nil, err
	}
	s := &standby{state: machine.State(),
		info: Snapshot{Index: a.Meta.Index, Bytes: a.Meta.Size, RestoreSeconds: time.Since(begun).Seconds()}}
	var err error
	if s.methods, err = newServer(machine.State, acl.Deny); err != nil {
		return nil, err
	}
	handler, err := newHandler(s.methods, unrestrictedSecret)
	s.api = inProcess(handler)
	return s, err
}

// withDefaultPolicy returns the methods of a server with the standby's state, and a default ACL policy.
func (s *standby) withDefaultPolicy(defaultPolicy acl.Level) (*server.Methods, error) {
	return newServer(func() *state.Store { return s.state }, defaultPolicy)
}

// enforcing returns the API of an agent with a default ACL policy, and with a default token, which may be "".
func (s *standby) enforcing(defaultPolicy acl.Level, defaultSecret string) (API, error) {
	methods, err := s.withDefaultPolicy(defaultPolicy)
	if err != nil {
		return API{}, err
	}
	handler, err := newHandler(methods, defaultSecret)
	return inProcess(handler), err
}

func inProcess(handler http.Handler) API {
	return API{Client: &http.Client{Transport: inprocess.RoundTripper(handler)}, URL: url.URL{Scheme: "http", Host: "localhost"}}
}

// unrestrictedSecret is a token that may read everything at the servers of this file, which only this process can reach.
const unrestrictedSecret = "the token of a rehearsal"

// newServer returns the methods of a server whose state is current(). It checks tokens against those in the state.
func newServer(current func() *state.Store, defaultPolicy acl.Level) (*server.Methods, error) {
	cfg := server.Config{
		AgentParts: server.AgentParts{Log: hclog.NewNullLogger(), Lookup: members.List(func() []serf.Member { return nil })},
		Datacenter: datacenterOf(current()),
		StandIn:    server.RaftParts{Raft: readOnly{}, State: current, AppliedIndex: func() uint64 { return 0 }},
		ACL: access.Settings{Enabled: true, Default: defaultPolicy, AgentCaller: func(presented string) *acl.Caller {
			if presented != unrestrictedSecret {
				return nil
			}
			return acl.Unrestricted()
		}},
	}
	cfg.Trust.Authority, cfg.Trust.Domain = authority.New("", ""), "consul"
	s, err := server.New(cfg)
	if err != nil {
		return nil, err
	}
	return s.Methods, nil
}

// newHandler returns the HTTP API of a server. Requests without a token get defaultSecret.
func newHandler(methods *server.Methods, defaultSecret string) (http.Handler, error) {
	services, err := registry.New(registry.Config{})
	if err != nil {
		return nil, err
	}
	api, err := httpapi.New(httpapi.Config{Backend: &backend{methods: methods, secret: defaultSecret, services: services},
		Data: httpapi.Data{Datacenter: datacenterOf(methods.State())}})
	if err != nil {
		return nil, err
	}
	return api.Handler(), nil
}

// datacenterOf returns the datacenter of the nodes in s, or "dc1" if no node names one.
func datacenterOf(s *state.Store) string {
	all := s.Snapshot()
	defer all.Close()
	for n := range all.Nodes() {
		if n.Datacenter != "" {
			return n.Datacenter
		}
	}
	return "dc1"
}

// hasTokens reports whether the state has tokens.
func (s *standby) hasTokens() bool {
	all := s.state.Snapshot()
	defer all.Close()
	for range all.ACLTokens() {
		return true
	}
	return false
}

// readOnly stands in for Raft in a server that is always the leader, and refuses all writes.
type readOnly struct{}

var errReadOnly = errors.New("the rehearsal server is read-only")

func (readOnly) Servers() []raft.Server                                   { return nil }
func (readOnly) IsLeader() bool                                           { return true }
func (readOnly) Leader() (addr, id string)                                { return "", "" }
func (readOnly) Apply(context.Context, fsm.MessageType, any) (any, error) { return nil, errReadOnly }
func (readOnly) ApplyEntry(context.Context, []byte) (any, error)          { return nil, errReadOnly }
func (readOnly) VerifyLeader(context.Context) error                       { return nil }
func (readOnly) HoldsLease() bool                                         { return true }
func (readOnly) LeaderChanged() <-chan struct{}                           { return nil }
func (readOnly) ReadyForConsistentReads() bool                            { return true }
func (readOnly) ReadyTerm() (term, committed uint64)                      { return 0, 0 }
func (readOnly) Behind() bool                                             { return false }
func (readOnly) Age() time.Duration                                       { return 0 }
func (readOnly) CaughtUp() bool                                           { return true }

// backend stands in for the agent, as far as the HTTP API needs one to read the servers' data.
type backend struct {
	httpapi.Backend // nil, because a rehearsal sends no request about the agent itself
	methods         *server.Methods
	secret          string             // of the default token
	services        *registry.Registry // empty
}

func (b *backend) RPC(ctx context.Context, method string, args, reply any) error {
	return b.methods.Call(ctx, method, args, reply)
}

func (b *backend) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	return b.methods.Access.Authorize(ctx, secret)
}

func (b *backend) AccessControl() handler.AccessControl       { return handler.AccessControl{Enabled: true} }
func (b *backend) TokenFor(tokens.Slot) (string, tokens.Slot) { return b.secret, tokens.Default }
func (b *backend) Registry() *registry.Registry               { return b.services }

package rehearsal

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi"
	"lictor/agent/httpapi/inprocess"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/agent/server/state"
	"lictor/agent/services/registry"
	"lictor/rpc/memory"
)

// standby is a server with the state of a snapshot. It has the state machine, the RPC methods and the HTTP API of every
// server. It has no port, no gossip, no Raft and no duties of a leader, so nobody can reach it, it can reach nobody, and its
// state never changes. It runs no goroutines.
type standby struct {
	state *state.Store
	api   API
	info  Snapshot
}

// A rehearsal takes about this much memory for each byte of a snapshot, and for each of its records.
const (
	byteMemory   = 3
	recordMemory = 4 << 10
)

// checkMemory returns an error if this machine may run out of memory. It may be one of the cluster's servers.
func checkMemory(bytes int64, records int) error {
	size, err := memory.Read()
	if need := byteMemory*bytes + recordMemory*int64(records); err == nil && need > int64(size.Free) { // an error: the operating system does not tell
		return fmt.Errorf("it needs about %d MiB of memory, and this machine has %d MiB left: run it on another one", need>>20, size.Free>>20)
	}
	return nil
}

// save saves a snapshot of the cluster, and unpacks it. The caller closes it.
func save(ctx context.Context, cluster API) (*archive.Archive, error) {
	var resp *http.Response
	err := retry(ctx, func() (err error) {
		resp, err = cluster.Open(ctx, "/v1/snapshot", "")
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("save a snapshot: %w", err)
	}
	defer resp.Body.Close()
	a, err := archive.Open(resp.Body, "", archive.MaxState)
	if err != nil {
		return nil, fmt.Errorf("read the snapshot: %w", err)
	}
	return a, nil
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
	s := &standby{state: machine.State(), info: Snapshot{Index: a.Meta.Index, Bytes: a.Meta.Size, RestoreSeconds: time.Since(begun).Seconds()}}
	handler, err := serve(machine.State)
	if err != nil {
		return nil, err
	}
	s.api = API{Client: &http.Client{Transport: inprocess.RoundTripper(handler)}, URL: url.URL{Scheme: "http", Host: "localhost"}}
	return s, nil
}

// serve returns the HTTP API of a server with a state. Its callers may read everything.
func serve(current func() *state.Store) (http.Handler, error) {
	secret, dc := rand.Text(), datacenterOf(current())
	s, err := server.New(server.Config{
		AgentParts: server.AgentParts{Log: hclog.NewNullLogger(), Members: func() []serf.Member { return nil }},
		Datacenter: dc, StandIn: server.RaftParts{Raft: readOnly{}, State: current},
		ACL: access.Settings{Enabled: true, AgentCaller: func(shown string) *acl.Caller {
			if shown != secret {
				return nil
			}
			return acl.Unrestricted()
		}},
	})
	if err != nil {
		return nil, err
	}
	services, err := registry.New(registry.Config{})
	if err != nil {
		return nil, err
	}
	api, err := httpapi.New(httpapi.Config{Backend: &backend{methods: s.Methods, secret: secret, services: services}, Data: httpapi.Data{Datacenter: dc}})
	if err != nil {
		return nil, err
	}
	return api.Handler(), nil
}

// datacenterOf returns the name that the nodes of a state have for their datacenter.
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

// readOnly is the consensus of a server that always leads, and never writes.
type readOnly struct{}

var errReadOnly = errors.New("the server of a rehearsal does not write")

func (readOnly) IsLeader() bool                                           { return true }
func (readOnly) Leader() (addr, id string)                                { return "", "" }
func (readOnly) Apply(context.Context, fsm.MessageType, any) (any, error) { return nil, errReadOnly }
func (readOnly) ApplyEntry(context.Context, []byte) (any, error)          { return nil, errReadOnly }
func (readOnly) VerifyLeader(context.Context) error                       { return nil }
func (readOnly) ReadyForConsistentReads() bool                            { return true }
func (readOnly) LastContact() time.Duration                               { return 0 }
func (readOnly) Age() time.Duration                                       { return 0 }
func (readOnly) CaughtUp() bool                                           { return true }

// backend is what the HTTP API needs of an agent to read the servers' data. Its default token may read everything.
type backend struct {
	httpapi.Backend // nil: no question is about the agent itself
	methods         *server.Methods
	secret          string
	services        *registry.Registry // empty
}

func (b *backend) RPC(ctx context.Context, method string, args, reply any) error {
	return b.methods.Call(ctx, method, args, reply)
}

func (b *backend) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	return b.methods.Access.Authorize(ctx, secret)
}

func (b *backend) AccessControl() httpapi.AccessControl       { return httpapi.AccessControl{Enabled: true} }
func (b *backend) TokenFor(tokens.Slot) (string, tokens.Slot) { return b.secret, tokens.Default }
func (b *backend) Registry() *registry.Registry               { return b.services }

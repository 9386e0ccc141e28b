// Package takeover has what a server does while its cluster goes over from another program of the family to this one.
//
// The cluster is taken over server by server: each gets this program, with its configuration and its data. Until an operator
// says that the cluster stays with this program, the way back is open, and only what the other one knows is written.
package takeover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Raft tells which servers form the cluster.
type Raft interface {
	RaftGetConfiguration(context.Context, *wire.DCSpecificRequest, *wire.RaftConfiguration) error
}

// Config configures Manager. All fields are required.
type Config struct {
	Datacenter string
	Router     *rpc.Router
	Consensus  call.Consensus
	State      func() *state.Store // returns the current store; a restore replaces it
	Raft       Raft
	Members    func() []serf.Member // of the LAN pool
	Access     bool                 // access control is on
	Log        hclog.Logger
	// AllowsByDefault is true if access control is off, or permits what no rule denies. Intentions have the same default.
	AllowsByDefault bool
}

// Manager has the methods. It is safe for concurrent use.
type Manager struct {
	cfg Config
	log hclog.Logger
}

// New returns the endpoints, and adds their methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Manager {
	e := &Manager{cfg: cfg, log: cfg.Log}
	calls.Add(e.methods(calls)...)
	return e
}

func (e *Manager) methods(calls *call.Methods) []call.Method {
	return append(e.meshMethods(calls), call.Routed(calls, wire.MethodTakeoverFinish, call.To(acl.Operator, acl.Write), nil, e.finishTakeover))
}

// errOthers means that a takeover cannot end yet.
var errOthers = errors.New("these servers still run Consul: replace them first, or remove them (lictor operator raft remove-peer)")

// finishTakeover lets the cluster use what only this program has. Nothing can go back to the other one then.
func (e *Manager) finishTakeover(ctx context.Context, _ *wire.FinishTakeoverRequest, _ *wire.Empty) error {
	if !e.cfg.State().MayGoBack() {
		return nil
	}
	var raft wire.RaftConfiguration
	if err := e.cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft); err != nil {
		return err
	}
	known := members.Servers(e.cfg.Members())
	var others []string
	for _, s := range raft.Servers {
		if !slices.ContainsFunc(known, func(m members.Member) bool { return m.ID == s.ID && m.IsLictor() }) {
			others = append(others, s.Node+" ("+s.Address+")")
		}
	}
	if len(others) > 0 {
		return fmt.Errorf("%w: %s", errOthers, strings.Join(others, ", "))
	}
	entry, err := fsm.FinishTakeover()
	if err != nil {
		return err
	}
	if _, err := e.cfg.Consensus.ApplyEntry(ctx, entry); err != nil {
		return err
	}
	e.log.Info("the takeover is finished: this cluster can use everything now, and no longer go back to Consul")
	return nil
}

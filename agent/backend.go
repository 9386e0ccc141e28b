package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/httpapi/handler"
	"lictor/agent/members/forceleave"
	"lictor/agent/members/userevents"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file has the methods that both the HTTP API and the local RPC call, so that a command gives the same answer over
// either.

// LocalMember returns this agent as a member of its LAN pool.
func (a *Agent) LocalMember() serf.Member { return a.lan.LocalMember() }

// LAN returns the LAN pool, for commands of Serf's own protocol.
func (a *Agent) LAN() *gossip.Pool { return a.lan }

// Join joins a pool through the given addresses and returns how many of them answered. The error lists the addresses
// that failed, even if some succeeded.
func (a *Agent) Join(ctx context.Context, addrs []string, kind gossip.Kind) (int, error) {
	pool, err := a.pool(kind)
	if err != nil {
		return 0, err
	}
	for _, addr := range addrs { // keep secrets that were given as addresses out of the log and of DNS queries
		switch {
		case strings.Contains(addr, wire.JoinTokenPrefix):
			return 0, errors.New("this is a join token, not an address: give it to the new agent with -join-token")
		case strings.Contains(addr, "="):
			return 0, errors.New(`an address cannot contain "=": a cloud auto-join query belongs in retry_join`)
		}
	}
	joined, failed := pool.Join(ctx, addrs)
	var errs []error
	for _, f := range failed {
		// Redact only the parts of the error that come from the caller's input, so that a node ID stays readable.
		isFromCaller := func(part string) bool { return strings.Contains(strings.ToLower(f.Addr), strings.ToLower(part)) }
		a.log.Warn("join failed", "pool", kind, "addr", redact.Text(f.Addr), "error", redact.TextIf(f.Err.Error(), isFromCaller))
		errs = append(errs, fmt.Errorf("%s: %w", f.Addr, f.Err))
	}
	if kind == gossip.LAN {
		errs = append(errs, a.checkDevJoin(failed))
	}
	return joined, errors.Join(errs...)
}

// ForceLeave marks a failed member as left: see forceleave.Remover.
func (a *Agent) ForceLeave(ctx context.Context, token, node string, prune bool, kind gossip.Kind) error {
	if err := a.access.AuthorizeForceLeave(ctx, token); err != nil {
		return err
	}
	remover := forceleave.Remover{Datacenter: a.cfg.Load().Node.Datacenter, LAN: a.lan, WAN: a.wan, Call: a.RPC, Log: a.log}
	if kind != gossip.WAN {
		return remover.FromDatacenter(ctx, token, node, prune)
	}
	if a.wan == nil {
		return errNoWAN
	}
	if err := a.role.MayRemoveFromWAN(ctx, token, node); err != nil {
		return err
	}
	return remover.FromWAN(node, prune)
}

// Keyring runs a keyring operation on the LAN and WAN pools of all datacenters. A client agent has a server run it, and
// the server's reply has only the fingerprints of keys. Keyring replaces each fingerprint with its key if this agent
// has that key.
//
// A client agent also adds a proof that it has the gossip key.
func (a *Agent) Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	proven, reply := *req, &wire.KeyringResponses{}
	proven.Proof = a.servers.proveGossipKey(req.Claim())
	err := a.RPC(ctx, wire.MethodInternalKeyringOperation, &proven, reply)
	reply.DropNil()
	a.servers.resolveFingerprints(reply, req.Key)
	return reply, err
}

// RotateKeys changes the gossip key of all datacenters.
func (a *Agent) RotateKeys(ctx context.Context, token string) (*wire.RotateKeysReply, error) {
	req, reply := &wire.RotateKeysRequest{WriteRequest: wire.WriteRequest{Token: token}}, &wire.RotateKeysReply{}
	req.Proof = a.servers.proveGossipKey(req.Claim())
	return reply, a.RPC(ctx, wire.MethodSecureRotateKeys, req, reply)
}

// Snapshot saves or restores the state of a datacenter. For a save, the result has the archive, which the caller must close.
func (a *Agent) Snapshot(ctx context.Context, req *wire.SnapshotRequest, archive io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	return a.servers.Snapshot(ctx, req, archive)
}

// ImportCA makes a CA of the operator the one that signs new certificates. It returns an error on a client agent.
func (a *Agent) ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error {
	return a.servers.ImportCA(ctx, ca, caller)
}

// FireEvent sends a user event to a datacenter and sets its ID. An empty dc means this agent's own datacenter. For
// that datacenter, the caller must already have checked the token's rights. For any other, a server there checks them.
func (a *Agent) FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error {
	payload, err := userevents.Encode(ev)
	if err != nil {
		return err
	}
	ownDC := a.cfg.Load().Node.Datacenter
	dc = cmp.Or(dc, ownDC)
	if dc == ownDC && !a.access.FiresThroughServer() {
		if err := a.lan.UserEvent(wire.EventPrefix+ev.Name, payload); err != nil {
			return fmt.Errorf("error broadcasting event: %w", err)
		}
		return nil
	}
	req := &wire.EventFireRequest{Datacenter: dc, Name: ev.Name, Payload: payload,
		QueryOptions: wire.QueryOptions{AllowStale: true, Token: token}}
	return a.RPC(ctx, wire.MethodInternalEventFire, req, &wire.EventFireResponse{})
}

// Events returns the user events that this agent has received, the oldest first.
func (a *Agent) Events() []wire.UserEvent { return a.events.List() }

// EventsChanged returns a channel that is closed when the next user event arrives.
func (a *Agent) EventsChanged() <-chan struct{} { return a.events.Changed() }

// Monitor starts a stream of this agent's log. The caller must close it.
func (a *Agent) Monitor(level string, json bool) (*logs.Stream, error) {
	return a.log.Monitor(level, json)
}

// AccessControl returns the settings for access control that the API shows.
func (a *Agent) AccessControl() handler.AccessControl {
	cfg := &a.cfg.Load().ACL
	return handler.AccessControl{
		Enabled: cfg.Enabled, DefaultPolicy: a.access.DefaultPolicy(), Report: a.access.InReportMode(), AllowWhileDown: cfg.DownPolicy == "allow",
	}
}

// Authorize returns what the holder of a token may do on this agent. An empty secret means the anonymous token.
func (a *Agent) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	return a.access.Authorize(ctx, secret)
}

// TokenFor returns the token that this agent uses for a purpose, and the slot that it comes from: most empty slots fall back to
// the default token.
func (a *Agent) TokenFor(slot tokens.Slot) (secret string, source tokens.Slot) {
	return a.access.Slots.For(slot)
}

// SetToken changes the token in a slot.
func (a *Agent) SetToken(slot tokens.Slot, secret string) error {
	return a.access.SetToken(slot, secret)
}

package secureplan

import (
	"context"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file keeps the list of clients left behind: client agents that were down when "lictor secure" continued without them.
// Each can get its first certificate later, but only for the TLS key whose fingerprint it announced in gossip. The list is in
// Raft, but not in the plan (wire.SecurePlan), because all agents fetch the plan.

// MaxLeftBehind limits the length of the list. If the list is full, the steps wait for any further client agent that is down.
const MaxLeftBehind = 2000

// LeftBehind returns the client agents of the list that can still get a certificate, by name in lower case.
func (k *Keeper) LeftBehind() map[string]state.LeftClient {
	byNode := map[string]state.LeftClient{}
	for _, c := range k.cfg.State().LeftBehind(nil) {
		if k.MayAdopt(c) {
			byNode[wire.Fold(c.Node)] = c
		}
	}
	return byNode
}

// MayAdopt reports whether a client agent of the list can still get a certificate.
func (k *Keeper) MayAdopt(c state.LeftClient) bool {
	s := k.cfg.State()
	_, plan := s.SecurePlan(nil)
	return time.Now().Before(c.Until) && MayLeaveBehind(s, plan, c.Node)
}

// MayLeaveBehind reports whether a node may be in the list. It may not if the cluster needs no certificates, if the operator
// has named the node in -except, or if the node's certificates were ever revoked.
func MayLeaveBehind(s *state.Store, plan *wire.SecurePlan, node string) bool {
	encrypts := plan.HasStep() && max(plan.Step, plan.Target) > wire.SecurePlain
	return encrypts && !plan.Excepts(node) && s.Revocation(node) == nil
}

// CanStoreLeftBehind reports whether the format of the Raft log can store the list.
func (k *Keeper) CanStoreLeftBehind() bool { return k.cfg.MayWriteNotes() }

// LeaveBehind adds client agents to the list. Only the leader may call it.
func (k *Keeper) LeaveBehind(ctx context.Context, clients []state.LeftClient) error {
	if len(clients) == 0 {
		return nil
	}
	k.writing.Lock()
	defer k.writing.Unlock()
	added := map[string]bool{}
	for _, c := range clients {
		added[wire.Fold(c.Node)] = true
	}
	// If the list has an entry for one of these clients already, that entry has expired, and the new entry replaces it.
	replaced := func(c state.LeftClient) bool { return added[wire.Fold(c.Node)] }
	others := slices.DeleteFunc(k.cfg.State().LeftBehind(nil), replaced)
	return k.writeLeftBehind(ctx, append(others, clients...))
}

// DropLeftBehind removes the client agents from the list for which drop returns true. Only the leader may call it.
func (k *Keeper) DropLeftBehind(ctx context.Context, drop func(state.LeftClient) bool) error {
	k.writing.Lock()
	defer k.writing.Unlock()
	list := k.cfg.State().LeftBehind(nil)
	before := len(list)
	list = slices.DeleteFunc(list, drop)
	if len(list) == before {
		return nil
	}
	return k.writeLeftBehind(ctx, list)
}

func (k *Keeper) writeLeftBehind(ctx context.Context, list []state.LeftClient) error {
	return k.calls.WriteNotes(ctx, state.LeftBehindChange(list))
}

package gossipkeys

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

var errKeysChange = errors.New("the gossip key is being changed already: wait until that is done (lictor encryption status)")

// startRotation makes a new gossip key, and begins to give it to all agents except some. An eviction
// takes the place of a change that is not finished. It then leaves out those that the other has left out.
func (k *Manager) startRotation(ctx context.Context, without []string, force bool) (*wire.KeyChange, error) {
	if !k.cfg.LAN.Encrypted() {
		return nil, gossip.ErrNotEncrypted
	}
	_, plan := k.cfg.State().SecurePlan(nil)
	if plan.Changes() {
		return nil, errors.New("the cluster changes its encryption now: finish that first (lictor secure)")
	}
	running := plan != nil && plan.Keys.Phase != wire.KeysSettled && (len(without) == 0 || plan.Keys.Origin != k.cfg.Datacenter)
	if running && !(force && len(without) > 0) && !k.isForgotten(ctx, &plan.Keys) { // a datacenter that was taken over may never end its change
		return nil, errKeysChange
	}
	return k.beginChange(ctx, plan, without, force)
}

// beginChange replaces the change in the plan, which may be nil, by one with a new key.
func (k *Manager) beginChange(ctx context.Context, plan *wire.SecurePlan, without []string, force bool) (*wire.KeyChange, error) {
	key := gossip.NewKey()
	change := wire.KeyChange{Phase: wire.KeysInstall, Key: gossip.Fingerprint(key), Origin: k.cfg.Datacenter, Without: without, Force: force}
	err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if plan != nil && p.Keys.Key != plan.Keys.Key && p.Keys.Phase != wire.KeysSettled {
			return errKeysChange
		}
		if p.Keys.Origin == change.Origin {
			for _, node := range p.Keys.Without {
				if !change.Lacks(change.Origin, node) {
					change.Without = append(slices.Clip(change.Without), node)
				}
			}
		}
		k.made.Store(&key) // before an agent can ask for it
		p.Keys = change
		return nil
	})
	if err == nil {
		k.log.Info("the gossip key changes", "key", change.Key, "without", strings.Join(change.Without, " "))
	}
	return &change, err
}

// isForgotten reports whether the datacenter that leads a change does not know it any more. Then the
// message was lost that tells this one that it is over.
func (k *Manager) isForgotten(ctx context.Context, change *wire.KeyChange) bool {
	if change.Origin == k.cfg.Datacenter {
		return false
	}
	if !slices.Contains(k.cfg.Plan.GossipDatacenters(), change.Origin) {
		return true
	}
	p := k.cfg.Plan.Progress(ctx, change.Origin)
	return p.Error == "" && (p.Plan == nil || p.Plan.Keys.Key != change.Key)
}

// rotationWait limits how long an operator waits for the answer.
const rotationWait = 20 * time.Second

// rotateKeys changes the gossip key, and waits until that is done. If agents are missing, it answers
// after some time, and the change goes on.
func (k *Manager) rotateKeys(ctx context.Context, _ *wire.RotateKeysRequest, reply *wire.RotateKeysReply) error {
	why := k.NeedGossip("")
	if why == "" {
		err := k.Replace(ctx, nil, false, reply)
		if errors.Is(err, errKeysChange) {
			err = k.busy()
		}
		return err
	}
	// In a strict cluster, everybody with the old key could join like this, and get the new one.
	if k.cfg.RefusesPlaintext() {
		return fmt.Errorf("%s, so it would get the new key encrypted only with the old one. If you know that agent, change the key by hand: lictor keyring -install, -use and -remove", why)
	}
	return k.rotateOverGossip(ctx, reply)
}

// AwaitEnd waits until this datacenter leads no change of the gossip key. If that takes long, the error says for whom the change waits.
func (k *Manager) AwaitEnd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rotationWait)
	defer cancel()
	ended := func(s *state.Store, ws state.WatchSet) bool {
		_, plan := s.SecurePlan(ws)
		return !k.Leads(plan)
	}
	if !state.Await(ctx, k.cfg.State, ended) {
		return k.busy()
	}
	return nil
}

// Leads reports whether this datacenter leads a change of the gossip key. plan may be nil.
func (k *Manager) Leads(plan *wire.SecurePlan) bool {
	return plan != nil && plan.Keys.Phase != wire.KeysSettled && plan.Keys.Origin == k.cfg.Datacenter
}

// busy says that the gossip key changes, and for whom that waits.
func (k *Manager) busy() error {
	waiting := k.result().Waiting
	if len(waiting) == 0 {
		return errKeysChange
	}
	return fmt.Errorf("%w. It waits for %s: %s", errKeysChange, cmp.Or(waiting[0].Node, waiting[0].Datacenter), waiting[0].Why)
}

// Replace is rotateKeys for agents that get the key over TLS. The arguments are those of
// startRotation.
func (k *Manager) Replace(ctx context.Context, without []string, force bool, reply *wire.RotateKeysReply) error {
	ctx, cancel := context.WithTimeout(ctx, rotationWait)
	defer cancel()
	change, err := k.awaitTurn(ctx, without, force)
	if err != nil {
		return err
	}
	for {
		ws := state.NewWatchSet()
		_, plan := k.cfg.State().SecurePlan(ws)
		ws.Add(k.cfg.Plan.News())
		now, result := plan.Keys, k.result()
		primary, _ := k.cfg.LAN.Fingerprints()
		switch {
		case now.Phase == wire.KeysSettled && primary == change.Key:
			*reply = wire.RotateKeysReply{Key: change.Key, Agents: result.Agents, Left: result.Left}
			return nil
		case now.Phase != wire.KeysSettled && now.Key != change.Key && now.Covers(change):
			change = &now // another change has taken the place of this one
			continue
		case now.Key != change.Key: // so has this one, but it gives the new key to a machine that must not have it
			if change, err = k.awaitTurn(ctx, without, force); err != nil {
				return err
			}
			continue
		}
		if ws.WatchCtx(ctx) != nil {
			result = k.result() // it does not wake ws
			*reply = wire.RotateKeysReply{Key: change.Key, Agents: result.Agents, Phase: now.Phase, Waiting: result.Waiting, Left: result.Left}
			return nil
		}
	}
}

// awaitTurn is startRotation. An eviction waits until a change that another datacenter leads is over.
func (k *Manager) awaitTurn(ctx context.Context, without []string, force bool) (*wire.KeyChange, error) {
	for {
		ws := state.NewWatchSet()
		k.cfg.State().SecurePlan(ws)
		change, err := k.startRotation(ctx, without, force)
		if !errors.Is(err, errKeysChange) || len(without) == 0 || ws.WatchCtx(ctx) != nil {
			return change, err
		}
	}
}

// NeedGossip says why agents other than the node without cannot get a new key over TLS. It returns "" if all can.
func (k *Manager) NeedGossip(without string) string {
	_, plan := k.cfg.State().SecurePlan(nil)
	followed := plan.Decides() && plan.Settled && plan.Step >= wire.SecureSending // gossip tells it some seconds later
	for _, m := range members.Live(k.cfg.Members()) {
		t := members.ParseTags(m.Tags)
		if t.Encryption.RPC < tlsutil.Sending && !(followed && t.Encryption.Known()) && !wire.SameName(m.Name, without) {
			return m.Name + " does not call the servers over TLS"
		}
	}
	return ""
}

// rotateOverGossip changes the key with the operations of the keyring command. They work for agents
// of Consul, too, but send the new key under the old one.
func (k *Manager) rotateOverGossip(ctx context.Context, reply *wire.RotateKeysReply) error {
	raw, _ := k.cfg.LAN.Keys()
	if raw == nil {
		return gossip.ErrNotEncrypted
	}
	key := gossip.NewKey()
	type step struct {
		op  string
		key []byte
	}
	// The first step finds agents that cannot take part. After a failed install, the others would keep the new key.
	steps := []step{{wire.KeyringList, nil}, {wire.KeyringInstall, key}, {wire.KeyringUse, key}}
	for _, old := range raw {
		steps = append(steps, step{wire.KeyringRemove, old})
	}
	for _, s := range steps {
		reply.Agents = 0
		for _, r := range k.run(ctx, &wire.KeyringRequest{Operation: s.op, Key: base64.StdEncoding.EncodeToString(s.key)}) {
			if r.Error != "" {
				if s.op == wire.KeyringList {
					return fmt.Errorf("the gossip key was not changed, because not every agent can take part: %s", keyringProblem(r))
				}
				return fmt.Errorf("could not %s a key: %s. Every agent has all keys that it needs; run the command again when that is mended", s.op, keyringProblem(r))
			}
			if !r.WAN {
				reply.Agents += r.NumNodes
			}
		}
	}
	reply.Key = gossip.Fingerprint(key)
	return nil
}

// keyringProblem names the nodes for which a keyring operation has failed.
func keyringProblem(r *wire.KeyringResponse) string {
	text := r.Error
	for i, node := range slices.Sorted(maps.Keys(r.Messages)) {
		if i == maxNodeProblems {
			return text + fmt.Sprintf("; and %d more", len(r.Messages)-i)
		}
		text += "; " + call.Printable(node) + ": " + r.Messages[node]
	}
	return text
}

// maxNodeProblems is how many nodes keyringProblem names.
const maxNodeProblems = 5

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
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/text/shell"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file starts a rotation of the gossip key, for an operator or for an eviction, and waits for the result. The leader then
// runs the phases (see phases.go). If some agents cannot fetch a key over TLS, rotateOverGossip uses the keyring operations
// instead.
//
// A running rotation is a "change" (wire.KeyChange). It is stored in the "plan" (wire.SecurePlan), the Raft state about the encryption of a
// datacenter. The origin of a change is the datacenter that has made the key, and that leads the change in all datacenters.

var errChangeInProgress = errors.New("the gossip key is already being rotated: wait for that to finish (lictor encryption status)")

var errLeaderChanged = errors.New("the leader changed during the gossip key rotation. " +
	"The new leader will continue automatically: see lictor keyring -list")

// permitRotation lets servers and operators rotate the key. Any other caller must prove that it has a current gossip key.
func (k *Manager) permitRotation(_ context.Context, peer rpcserver.Peer, req *wire.RotateKeysRequest) error {
	isServerOrOperator := peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
	if isServerOrOperator || k.cfg.LAN.Proves(req.Claim(), req.Proof) {
		return nil
	}
	k.refusals.Log("change the gossip key", peer.IP().String(), errNoProof)
	return errNoProof
}

// Rotation describes a change of the gossip key. The zero value gives the new key to all agents, and waits for each.
type Rotation struct {
	Without []string // the nodes that must not get the key. If there are any, the change is an eviction
	Force   bool     // do not wait for agents that do not answer
}

// StartRotation generates a gossip key, and starts a change that gives the key to the agents.
//
// If another change is running, the new change replaces it in these cases, and otherwise the error is errChangeInProgress:
//
//   - The new change is an eviction, and this datacenter leads the running change. Nodes that were excluded stay excluded.
//   - The new change is an eviction with force.
//   - The datacenter that led the running change has ended it, or is gone: see isOrphaned.
func (k *Manager) StartRotation(ctx context.Context, r Rotation) (*wire.KeyChange, error) {
	if !k.cfg.LAN.Encrypted() {
		return nil, gossip.ErrNotEncrypted
	}
	_, plan := k.cfg.State().SecurePlan(nil)
	if plan.Changes() {
		return nil, errors.New("the cluster is changing its encryption: finish that first (lictor secure)")
	}
	running := plan != nil && plan.Keys.Phase != wire.KeysSettled
	evicts := len(r.Without) > 0
	replacesLocalChange := running && evicts && plan.Keys.Origin == k.cfg.Datacenter && !plan.Keys.Local
	replacesAnyChange := evicts && r.Force // a datacenter that an attacker controls may never end its change
	if running && !replacesLocalChange && !replacesAnyChange && !k.isOrphaned(ctx, &plan.Keys) {
		return nil, errChangeInProgress
	}
	return k.beginChange(ctx, plan, r)
}

// beginChange writes a change with a new key into the plan. plan is the version that the caller has seen. If another change has begun
// since that version, beginChange returns errChangeInProgress. plan is nil if the caller has seen no plan.
func (k *Manager) beginChange(ctx context.Context, plan *wire.SecurePlan, r Rotation) (*wire.KeyChange, error) {
	key := gossip.NewKey()
	change := wire.KeyChange{
		Phase: wire.KeysInstall, Key: gossip.Fingerprint(key), Origin: k.cfg.Datacenter, Without: r.Without, Force: r.Force,
	}
	var seen wire.KeyChange
	if plan != nil {
		seen = plan.Keys
	}
	err := k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if anotherChangeBegan(p, &seen) {
			return errChangeInProgress
		}
		if p.Keys.Origin == change.Origin { // the nodes that the replaced change has excluded stay excluded
			for _, node := range p.Keys.Without {
				if isExcluded := change.Lacks(change.Origin, node); !isExcluded {
					change.Without = append(slices.Clip(change.Without), node)
				}
			}
		}
		k.generatedKey.Store(&key) // before an agent can ask for it
		p.Keys = change
		return nil
	})
	if err == nil {
		k.log.Info("rotating the gossip key", "key", change.Key, "without", strings.Join(change.Without, " "))
	}
	return &change, err
}

// anotherChangeBegan reports whether the plan has a running key change other than the one that the caller has seen.
func anotherChangeBegan(plan *wire.SecurePlan, seen *wire.KeyChange) bool {
	return plan.Keys.Phase != wire.KeysSettled && plan.Keys.Key != seen.Key
}

// isOrphaned reports whether the origin of a change is gone, or no longer has the change in its plan. In the second case, this
// datacenter has missed the message that ended the change.
func (k *Manager) isOrphaned(ctx context.Context, change *wire.KeyChange) bool {
	if change.Origin == k.cfg.Datacenter {
		return false
	}
	if !slices.Contains(k.cfg.Plan.GossipDatacenters(), change.Origin) {
		return true
	}
	p := k.cfg.Plan.FetchProgress(ctx, change.Origin)
	if p.Error != "" {
		return false
	}
	return p.Plan == nil || p.Plan.Keys.Key != change.Key
}

// A call waits for a rotation for rotationWait, plus rotationWaitPerAgent for each agent. maxRotationWait is below the default of
// rpc_client_timeout.
const (
	rotationWait         = 20 * time.Second
	rotationWaitPerAgent = 20 * time.Millisecond
	maxRotationWait      = 50 * time.Second
)

// rotationTimeout returns how long a call waits for a key change to finish.
func (k *Manager) rotationTimeout() time.Duration {
	return min(k.stallTimeout(), maxRotationWait)
}

// rotateKeys rotates the gossip key, and waits until the change is done. If some agents do not confirm, it replies after
// rotationTimeout, and the change continues. If an agent cannot fetch the key over TLS, rotateKeys sends the key by gossip instead,
// unless the cluster is strict (refuses plaintext).
func (k *Manager) rotateKeys(ctx context.Context, req *wire.RotateKeysRequest, reply *wire.RotateKeysReply) error {
	if err := k.requireEverywhere(ctx, req.Token, acl.Write); err != nil {
		return err
	}
	why, _ := k.TLSRotationObstacle(ctx, nil)
	if allUseTLS := why == ""; allUseTLS {
		err := k.rotateOverTLS(ctx, reply)
		switch {
		case errors.Is(err, errChangeInProgress):
			return k.busyError()
		case err == nil && reply.Phase != wire.KeysSettled && !k.cfg.Consensus.IsLeader():
			return errLeaderChanged // only the leader knows which agents are missing
		}
		return err
	}
	// In a strict cluster, an attacker with the old key could join as an agent without TLS, and so get the new key by gossip.
	if k.cfg.RefusesPlaintext() {
		return fmt.Errorf("%s, so it would get the new key encrypted only with the old one. "+
			"If you know that agent, change the key by hand: lictor keyring -install, -use and -remove", why)
	}
	return k.rotateOverGossip(ctx, reply)
}

// AwaitEnd waits until this datacenter leads no key change. After a timeout, the error names an agent for which the change waits.
func (k *Manager) AwaitEnd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, k.rotationTimeout())
	defer cancel()
	ended := func(s *state.Store, ws state.WatchSet) bool {
		_, plan := s.SecurePlan(ws)
		return !k.LeadsChange(plan)
	}
	if !state.Await(ctx, k.cfg.State, ended) {
		return k.busyError()
	}
	return nil
}

// LeadsChange reports whether this datacenter leads a change of the gossip key. plan may be nil.
func (k *Manager) LeadsChange(plan *wire.SecurePlan) bool {
	return plan != nil && plan.Keys.Phase != wire.KeysSettled && plan.Keys.Origin == k.cfg.Datacenter
}

// busyError returns errChangeInProgress, with the first agent or datacenter for which the change waits.
func (k *Manager) busyError() error {
	waiting := k.lastPhaseResult().Waiting
	if len(waiting) == 0 {
		return errChangeInProgress
	}
	return fmt.Errorf("%w. It is waiting for %s: %s", errChangeInProgress, cmp.Or(waiting[0].Node, waiting[0].Datacenter), waiting[0].Why)
}

// rotateOverTLS starts a rotation, and waits until it is done or a timeout has passed.
func (k *Manager) rotateOverTLS(ctx context.Context, reply *wire.RotateKeysReply) error {
	if _, err := k.StartRotation(ctx, Rotation{}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, k.rotationTimeout())
	defer cancel()
	*reply = *k.awaitChange(ctx) // a change that replaces ours brings a new key too
	return nil
}

// awaitChange waits until no change of the key is running, or ctx ends. It returns the progress of the last change.
func (k *Manager) awaitChange(ctx context.Context) *wire.RotateKeysReply {
	var change wire.KeyChange
	state.Await(ctx, k.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		change = runningChange(s, ws)
		return change.Phase == wire.KeysSettled
	})
	result := k.lastPhaseResult()
	reply := &wire.RotateKeysReply{Key: cmp.Or(change.Key, k.TargetKey()), Agents: result.Agents, Left: result.Left, Away: result.Away}
	if change.Phase != wire.KeysSettled {
		reply.Phase, reply.Waiting = change.Phase, result.Waiting
	}
	return reply
}

// AwaitStandstill is like awaitChange, but also returns when the change has made no progress for stallTimeout. A slow change needs no operator.
// Progress is a later phase, or fewer missing agents than ever before in the phase. So agents that come and go cannot prolong the wait.
func (k *Manager) AwaitStandstill(ctx context.Context) *wire.RotateKeysReply {
	phase, fewestMissing, progressAt := runningChange(k.cfg.State(), nil).Phase, 0, time.Now()
	for {
		lookCtx, cancel := context.WithTimeout(ctx, retryPause)
		reply := k.awaitChange(lookCtx)
		cancel()
		result := k.lastPhaseResult()
		switch missing := result.Agents - result.Done; {
		case reply.Phase > phase:
			phase, fewestMissing, progressAt = reply.Phase, 0, time.Now()
		case fewestMissing == 0: // the leader may not have counted in this phase yet
			fewestMissing = missing
		case missing > 0 && missing < fewestMissing:
			fewestMissing, progressAt = missing, time.Now()
		}
		if reply.Phase == wire.KeysSettled || ctx.Err() != nil || time.Since(progressAt) >= k.stallTimeout() {
			return reply
		}
	}
}

// stallTimeout returns the time in which a healthy agent follows a change of the key.
func (k *Manager) stallTimeout() time.Duration {
	return rotationWait + k.cfg.Plan.PerAgent(rotationWaitPerAgent)
}

// TargetKey returns the fingerprint of the key to which the cluster is changing, or else that of its present key. This server may not have
// that one yet, so its own keyring counts only if no trust statement names a key.
func (k *Manager) TargetKey() string {
	s := k.cfg.State()
	present, _ := k.cfg.LAN.Fingerprints()
	_, newest := s.NewestStatement(nil)
	if signed := s.Statement(nil, newest); signed != nil {
		if statement, err := roster.Parse(signed.Text); err == nil {
			present = cmp.Or(statement.GossipKey, present)
		}
	}
	return cmp.Or(runningChange(s, nil).Key, present)
}

func runningChange(s *state.Store, ws state.WatchSet) wire.KeyChange {
	if _, plan := s.SecurePlan(ws); plan != nil {
		return plan.Keys
	}
	return wire.KeyChange{}
}

// CatchUp changes this datacenter alone to a key that the others have taken while it was off, and waits for that. oldKey is the fingerprint of
// the key that this server was found to use.
func (k *Manager) CatchUp(ctx context.Context, oldKey string, key []byte) error {
	if err := k.beginLocalChange(ctx, oldKey, key, ""); err != nil {
		return err
	}
	k.log.Info("this datacenter missed a gossip key rotation, and is switching to the new key", "key", gossip.Fingerprint(key))
	return k.AwaitEnd(ctx)
}

// Reunite is like CatchUp, with a new key that also replaces remoteKey, the fingerprint of the key in another datacenter.
func (k *Manager) Reunite(ctx context.Context, oldKey, remoteKey string) error {
	key := gossip.NewKey()
	if err := k.beginLocalChange(ctx, oldKey, key, remoteKey); err != nil {
		return err
	}
	k.log.Info("two datacenters rotated the gossip key while they were disconnected, so both get a new one", "key", gossip.Fingerprint(key))
	return k.AwaitEnd(ctx)
}

// beginLocalChange begins a change in this datacenter alone. It replaces any other change, which could not reach the other datacenters.
func (k *Manager) beginLocalChange(ctx context.Context, oldKey string, key []byte, remoteKey string) error {
	change := k.localChange(wire.KeysInstall, gossip.Fingerprint(key))
	change.Replaces = remoteKey
	return k.cfg.Plan.Change(ctx, func(p *wire.SecurePlan) error {
		if primary, _ := k.cfg.LAN.Fingerprints(); primary != oldKey {
			return errChangeInProgress
		}
		k.generatedKey.Store(&key)
		if p.Keys.Local && p.Keys.Key == change.Key {
			return errChangeInProgress
		}
		p.Keys = change
		return nil
	})
}

// localChange returns a change for this datacenter alone, which leaves out the machines that are being evicted.
func (k *Manager) localChange(phase wire.KeyPhase, key string) wire.KeyChange {
	return wire.KeyChange{Phase: phase, Key: key, Origin: k.cfg.Datacenter, Local: true, Without: roster.EvictedNames(k.cfg.State().Evictions(nil))}
}

// TLSRotationObstacle names an agent that cannot fetch a new key over TLS, with the reason and a sentence of advice. why is "" if all agents
// can. It does not check ignoredNodes.
func (k *Manager) TLSRotationObstacle(ctx context.Context, ignoredNodes []string) (why, advice string) {
	const runSecure = "Run lictor secure first"
	_, plan := k.cfg.State().SecurePlan(nil)
	planRequiresTLS := plan.HasStep() && plan.Settled && plan.Step >= wire.SecureSending // gossip tags may not show that yet
	poolSize := k.cfg.Plan.PoolSize()
	// reportsTLS queries all agents at its first call, which may take seconds. So it comes last in the conditions below.
	reportsTLS := sync.OnceValue(func() map[string]bool { return k.askAgentsAboutTLS(ctx) })
	for _, m := range members.Live(k.cfg.Members()) {
		t := members.ParseTags(m.Tags)
		generatesKey := m.Name == k.cfg.LAN.LocalMember().Name // this server need not fetch the key
		// The member can fetch the key if its certificate has a role, and its tag, the plan, or its own report says that it uses TLS.
		switch {
		case roster.HasName(ignoredNodes, m.Name):
		case lacksAgentRole(t.Encryption.Role, t.Encryption.Issued) && !generatesKey && !reportsTLS()[m.Name]:
			return m.Name + " has a certificate that names neither a server nor a client", runSecure
		case t.Encryption.RPC >= tlsutil.Sending: // the tag shows TLS
		case t.Encryption.Known() && planRequiresTLS: // the member follows the plan
		case t.Encryption.Known() && members.TagsMayLag(t.Role, poolSize) && reportsTLS()[m.Name]: // the tag is outdated
		case !members.Parse(m).IsLictor():
			return m.Name + " runs Consul", "Replace it with Lictor first"
		default:
			return m.Name + " does not call the servers over TLS", runSecure
		}
	}
	return "", ""
}

// lacksAgentRole reports whether giveGossipKey refuses a certificate for which its agent announces this role. issued means that the
// certificate is from the servers.
func lacksAgentRole(role string, issued bool) bool {
	namesNoAgent := role == tlsutil.RoleNone.String() || role == tlsutil.RoleCLI.String()
	return namesNoAgent && !issued
}

// askAgentsAboutTLS asks all agents whether they can fetch a key over TLS, and returns the answers by node name.
func (k *Manager) askAgentsAboutTLS(ctx context.Context) map[string]bool {
	rows, err := k.cfg.Encryption(ctx)
	if err != nil && ctx.Err() == nil {
		k.log.Warn("could not ask the agents whether they call the servers over TLS", "error", err)
	}
	canFetchKey := map[string]bool{}
	for i := range rows {
		r := &rows[i]
		usesTLS := r.RPC == tlsutil.Sending.String() || r.RPC == tlsutil.Strict.String()
		canFetchKey[r.Node] = usesTLS && !lacksAgentRole(r.Certificate, r.CertIssued)
	}
	return canFetchKey
}

// rotateOverGossip rotates the key with the operations of the keyring command. These operations also work for agents of Consul,
// but they send the new key encrypted with the old key.
func (k *Manager) rotateOverGossip(ctx context.Context, reply *wire.RotateKeysReply) error {
	oldKeys, _ := k.cfg.LAN.Keys()
	if oldKeys == nil {
		return gossip.ErrNotEncrypted
	}
	key := gossip.NewKey()
	type step struct {
		op  string
		key []byte
	}
	// The list operation finds agents that cannot take part. Without it, a failed install would leave the new key on the other agents.
	steps := []step{{wire.KeyringList, nil}, {wire.KeyringInstall, key}, {wire.KeyringUse, key}}
	for _, old := range oldKeys {
		steps = append(steps, step{wire.KeyringRemove, old})
	}
	for _, s := range steps {
		reply.Agents, reply.Away = 0, nil
		for _, r := range k.run(ctx, &wire.KeyringRequest{Operation: s.op, Key: base64.StdEncoding.EncodeToString(s.key)}) {
			if r.Error != "" {
				if s.op == wire.KeyringList {
					return fmt.Errorf("the gossip key was not changed, because not every agent can take part: %s", keyringProblem(r))
				}
				return fmt.Errorf("could not %s a key: %s. Every agent has all the keys it needs; "+
					"run the command again when that is fixed", s.op, keyringProblem(r))
			}
			if !r.WAN {
				reply.Agents += r.NumNodes
			}
			reply.Away = append(reply.Away, r.Away...)
		}
		if s.op == wire.KeyringList {
			if err := checkServersKeepContact(reply.Away); err != nil {
				return err
			}
		}
	}
	reply.Key = gossip.Fingerprint(key)
	return nil
}

// checkServersKeepContact returns an error if a server is down, and could not get a new gossip key when it is back. An entry without a node
// name stands for a whole datacenter.
func checkServersKeepContact(away []wire.AwayAgent) error {
	const byHand = "To continue without it: lictor keyring -install, -use and -remove"
	for _, a := range away {
		switch {
		case a.Node == "":
			return fmt.Errorf("the gossip key was not changed, because no server in datacenter %s responds, "+
				"and it would lose contact with the cluster. %s",
				a.Datacenter, byHand)
		case a.Server && !a.CatchesUp:
			return fmt.Errorf("the gossip key was not changed, because the server %s in %s is down, and would lose contact with the cluster: "+
				"start it, or remove it (lictor force-leave %s). %s",
				call.Printable(a.Node), a.Datacenter, shell.Argument(a.Node), byHand)
		}
	}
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

package roster

import (
	"slices"

	"lictor/rpc/wire"
)

// An eviction replaces each secret in use that the machine has had. The order matters, because the thief must not be able to
// exchange an old secret for a new one: his certificates are revoked first, then the CA is replaced, and the gossip key comes last,
// because agents fetch it with their certificates. All open evictions share one new CA and one new gossip key.

// Step is something that the leader does for the open evictions. It may have to wait first.
type Step int

// The steps, in their usual order.
const (
	Idle           Step = iota // there is no open eviction
	Revoke                     // remove the machines from Raft, and revoke their certificates and tokens
	MakeCA                     // activate a new CA
	DropOldCAs                 // when the agents have certificates from the new CA, drop all others
	CloseOldCAs                // wait until no server accepts a stolen CA
	MakeGossipKey              // begin a change of the gossip key that leaves the machines out
	AwaitGossipKey             // wait for the end of that change
	Finish                     // wait until no agent accepts a stolen CA, and record the result
)

// Secrets are the cluster's secrets in use, by their fingerprints.
type Secrets struct {
	CAs []string
	// Signer is the CA that signs new certificates. It is "" if its private key was lost with the leader that made it.
	Signer    string
	GossipKey string // the key to which the cluster is changing, or else its present key
}

// NextStep returns the leader's next step. It depends only on the state in Raft and on the leader's keyring, so every leader
// continues where the last one has stopped. If anybody else has changed the CA or the key meanwhile, the thief may have the result,
// and the leader makes another one.
func NextStep(open []wire.Eviction, inUse Secrets) Step {
	some := func(needs func(e wire.Eviction) bool) bool { return slices.ContainsFunc(open, needs) }
	switch {
	case len(open) == 0:
		return Idle
	case some(func(e wire.Eviction) bool { return !e.Revoked }):
		return Revoke
	case some(func(e wire.Eviction) bool { return needsCA(e) && !isInUse(e.NewCA, inUse.Signer) }):
		return MakeCA
	case some(needsCA) && len(inUse.CAs) > 1:
		return DropOldCAs
	case some(needsCA):
		return CloseOldCAs
	case some(func(e wire.Eviction) bool { return !e.KeyChanged && !isInUse(e.NewKey, inUse.GossipKey) }):
		return MakeGossipKey
	case some(func(e wire.Eviction) bool { return !e.KeyChanged }):
		return AwaitGossipKey
	}
	return Finish
}

// Stages splits the open evictions into those that need a revocation or a CA, and those that are past that. The first come first, so that all
// share one gossip key. But if they are stuck, the others go on.
func Stages(open []wire.Eviction) (early, late []wire.Eviction) {
	for _, e := range open {
		if !e.Revoked || needsCA(e) {
			early = append(early, e)
		} else {
			late = append(late, e)
		}
	}
	return early, late
}

func isInUse(made, inUse string) bool { return made != "" && made == inUse }

// Record changes e for a step of the leader. inUse are the secrets before the step, and made is the fingerprint of the CA or the gossip key
// that the step makes. e must have been open when the step began. MakeCA is recorded before the CA is activated, so that no server has the
// new CA without knowing ReplacedCAs. All other steps are recorded when they are done.
func Record(e *wire.Eviction, step Step, inUse Secrets, made string) {
	switch {
	case step == Revoke:
		e.Revoked = true
	case step == MakeCA && needsCA(*e):
		e.NewCA, e.StolenCAs = made, union(e.StolenCAs, inUse.CAs)
	case step == CloseOldCAs && needsCA(*e):
		e.CAReplaced = true
	case step == MakeGossipKey && !e.KeyChanged:
		e.NewKey = made
	case step == AwaitGossipKey:
		e.KeyChanged = true
	}
}

func needsCA(e wire.Eviction) bool { return e.HadCAKey && !e.CAReplaced }

// ReplacedCAs returns the stolen CAs that servers may still accept, although a new CA exists. While there are any, the roster is closed.
// The thief can forge any certificate, so only a key with a row gets something from the new CA, and nobody gets a row.
func ReplacedCAs(open []wire.Eviction) (stolen []string) {
	for _, e := range open {
		if needsCA(e) {
			stolen = append(stolen, e.StolenCAs...)
		}
	}
	return stolen
}

// Add returns the open evictions after an operator has asked for goal. A repeated command
// changes nothing, unless it brings force, or the machine has got a further key.
func Add(open []wire.Eviction, goal wire.Eviction) []wire.Eviction {
	i := slices.IndexFunc(open, func(e wire.Eviction) bool {
		hasAllKeys := len(union(e.Keys, goal.Keys)) == len(e.Keys)
		return HasName(e.Names, goal.Node) && hasAllKeys
	})
	open = slices.Clone(open)
	if i < 0 {
		return append(open, goal)
	}
	if e := &open[i]; goal.Force && !e.Force {
		e.Force, e.NewKey = true, "" // a running change of the gossip key would go on waiting
	}
	return open
}

// EvictedNames returns the names of the machines in a list of evictions.
func EvictedNames(open []wire.Eviction) (names []string) {
	for _, e := range open {
		names = append(names, e.Names...)
	}
	return names
}

package acl

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"time"

	"lictor/rpc/wire"
)

// A cached answer must not outlive the rights with which it was made. So each answer has a stamp, which is a hash of these rights.
// All code that caches an answer, or waits for the next one, compares that stamp with the current stamp. The stamp travels between
// agents in wire.QueryMeta.Rights, because only the answering server knows which rights it has applied.

// Stamp identifies the caller's rights: the rules, OwnNode, the default policy and acl.mode. It is the same on all agents that
// agree on these, and is never 0. It takes the same time for any number of rules.
func (c *Caller) Stamp() uint64 { return c.StampIn(nil) }

// StampIn is like Stamp, but changes with the rules only if they decide differently in a scope. The servers stamp each answer with
// the scope of its request, so only the stamps of equal requests can be compared.
func (c *Caller) StampIn(scope Scope) uint64 {
	// The two lowest bits are flags, and the other bits are from the digest of the rules.
	const (
		neverZero    = 1 << 0
		reportMode   = 1 << 1
		unknownToken = 1 << 63 // flips a bit of the digest
	)
	if c == unrestricted { // its rights never change, so all its requests get the same stamp
		scope = nil
	}
	stamp := neverZero | c.rules.digestIn(scope)<<2
	if c.OwnNode != "" {
		stamp ^= digest([]byte(c.OwnNode)) << 2
	}
	if c.Observe != nil {
		stamp |= reportMode
		// In report mode, a deleted token gets the rules of the anonymous token, which may equal its old rules. The stamp must
		// change all the same, because RequireWithKnownToken refuses an unknown token.
		if c.Unknown {
			stamp ^= unknownToken
		}
	}
	return stamp
}

// RecheckEvery is the shortest pause between two lookups of a waiting caller's rights.
const RecheckEvery = time.Second

// AwaitChange calls lookup every RecheckEvery. It returns true as soon as the token is refused, or its rights in a scope have
// another stamp. It returns false if ctx ends first.
func AwaitChange(ctx context.Context, stamp uint64, scope Scope, lookup func(context.Context) (*Caller, error)) bool {
	tick := time.NewTicker(RecheckEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
		if c, err := lookup(ctx); Changed(stamp, scope, c, err) {
			return true
		}
	}
}

// Changed reports whether the result of a lookup shows that a token's rights in a scope differ from stamp. A refusal of the token
// counts as a change, and any other error does not.
func Changed(stamp uint64, scope Scope, current *Caller, err error) bool {
	if err != nil {
		return wire.RefusedByACLs(err)
	}
	return current.StampIn(scope) != stamp
}

// digestOfRules returns a hash of what the rules permit. The names of their policies are not hashed.
func digestOfRules(rules []Rule) uint64 {
	var b []byte
	for _, r := range rules {
		kind := byte(0)
		if r.Prefix {
			kind = 1
		}
		b = append(b, byte(r.Resource), kind, byte(r.Level))
		b = append(binary.AppendUvarint(b, uint64(len(r.Name))), r.Name...)
	}
	return digest(b)
}

// digestOfSets returns a hash of the default policy and of the rule set of each resource.
func (m *Rules) digestOfSets() uint64 {
	b := []byte{byte(m.fallback)}
	for _, s := range m.byResource {
		if s != nil {
			b = binary.LittleEndian.AppendUint64(b, s.digest)
		}
	}
	return digest(b)
}

func digest(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.LittleEndian.Uint64(sum[:])
}

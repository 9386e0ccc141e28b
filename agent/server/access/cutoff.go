package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file finds the tokens that existed when a machine was evicted.

// Cutoff returns the present moment. appliedIndex is the index of the last log entry in the state.
func (e *ACLSystem) Cutoff(appliedIndex uint64) wire.ACLCutoff {
	return wire.ACLCutoff{Index: appliedIndex, Time: time.Now().UTC(), InitialToken: hashSecret(e.cfg.Settings.InitialManagement)}
}

func hashSecret(secret string) string {
	if secret == "" {
		return ""
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(secret)))
}

// isBefore reports whether the secret of a token in this datacenter's state existed at a cutoff. The index does not depend on a clock, and the
// time covers tokens that were replicated late.
func isBefore(t *wire.ACLToken, c wire.ACLCutoff) bool {
	return t.CreateIndex <= c.Index || !t.CreateTime.After(c.Time) || c.InitialToken != "" && hashSecret(t.SecretID) == c.InitialToken
}

// RecreatesInitialToken reports whether this server still has the acl.tokens.initial_management of a cutoff: see seedManagement.
func (e *ACLSystem) RecreatesInitialToken(c wire.ACLCutoff) bool {
	return e.Enabled() && !e.Secondary() && c.InitialToken != "" && c.InitialToken == hashSecret(e.cfg.Settings.InitialManagement)
}

// listBefore returns the unexpired tokens that are valid in this datacenter and existed at a cutoff, sorted by accessor ID. A secondary
// datacenter without token replication asks the primary.
func (e *ACLSystem) listBefore(ctx context.Context, c wire.ACLCutoff) (tokens []*wire.ACLToken, err error) {
	if !e.Enabled() {
		return nil, nil
	}
	_, tokens = e.cfg.State().ACLTokens(nil, &wire.ACLListRequest{})
	tokens = slices.DeleteFunc(tokens, func(t *wire.ACLToken) bool { return !isBefore(t, c) })
	if e.lacksGlobalTokens() {
		req, reply := &wire.ACLListRequest{Datacenter: e.cfg.Settings.PrimaryDatacenter, GlobalOnly: true}, &wire.ACLListReply[wire.ACLToken]{}
		err = e.askPrimary(ctx, wire.MethodACLTokenList, req, &req.QueryOptions, reply)
		tokens = slices.DeleteFunc(reply.Objects, func(t *wire.ACLToken) bool { return t.CreateTime.After(c.Time) }) // the indexes are the primary's
	}
	slices.SortFunc(tokens, func(a, b *wire.ACLToken) int { return cmp.Compare(a.AccessorID, b.AccessorID) })
	return tokens, err
}

// ServicesOfTokens has an entry for each token that existed at a cutoff, by accessor ID: those of the services that the token may write.
// The entry of a management token is empty, because operators rarely give one to a service.
func (e *ACLSystem) ServicesOfTokens(ctx context.Context, services []string, c wire.ACLCutoff) (map[string][]string, error) {
	tokens, err := e.listBefore(ctx, c)
	s, search, writes := e.cfg.State(), tokenSearch{retained: map[*acl.Rules]bool{}}, map[string][]string{}
	for _, t := range tokens {
		rules := search.rulesIn(e.grantOf(s, nil, t, ""), e.cfg.Datacenter)
		writes[t.AccessorID] = nil
		for _, service := range services {
			if !managesACLs(rules) && rules.Allow(acl.Service, service, acl.Write) {
				writes[t.AccessorID] = append(writes[t.AccessorID], service)
			}
		}
	}
	return writes, err
}

// TokensBefore returns the accessor IDs of the tokens that existed at a cutoff, the management tokens first. It leaves out the anonymous
// token, whose secret is public.
func (e *ACLSystem) TokensBefore(ctx context.Context, c wire.ACLCutoff) (accessors []string, err error) {
	tokens, err := e.listBefore(ctx, c)
	s := e.cfg.State()
	var others []string
	search := tokenSearch{retained: map[*acl.Rules]bool{}}
	for _, t := range tokens {
		switch {
		case t.AccessorID == wire.ACLAnonymousAccessor:
		case managesACLs(search.rulesIn(e.grantOf(s, nil, t, ""), e.cfg.Datacenter)):
			accessors = append(accessors, t.AccessorID)
		default:
			others = append(others, t.AccessorID)
		}
	}
	return append(accessors, others...), err
}

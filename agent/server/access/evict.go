package access

import (
	"context"
	"slices"

	"lictor/agent/acl"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// DeleteNodeTokens deletes the tokens that only this node can use as its agent token. It returns the number of deleted tokens. A
// secondary datacenter can delete only its local tokens; remaining is the number of global tokens that it could not delete.
func (e *ACLSystem) DeleteNodeTokens(ctx context.Context, node string) (deleted, remaining int, err error) {
	var req state.ACLTokenDeleteRequest
	for _, t := range e.nodeTokens(node, exclusiveToken) {
		if t.Local || !e.Secondary() {
			req.TokenIDs = append(req.TokenIDs, t.AccessorID)
		} else {
			remaining++
		}
	}
	if len(req.TokenIDs) == 0 {
		return 0, remaining, nil
	}
	return len(req.TokenIDs), remaining, e.apply(ctx, fsm.ACLTokenDelete, &req)
}

// CountNodeTokens returns how many tokens from before a cutoff only this node can use as its agent token.
func (e *ACLSystem) CountNodeTokens(node string, c wire.ACLCutoff) int {
	return len(slices.DeleteFunc(e.nodeTokens(node, exclusiveToken), func(t *wire.ACLToken) bool { return !isBefore(t, c) }))
}

// SharedNodeTokens returns the sorted accessor IDs of the unexpired tokens from before a cutoff that may write a node, and that DeleteNodeTokens
// keeps because other nodes can use them too. It leaves out the anonymous token, and management tokens that do not name the node.
func (e *ACLSystem) SharedNodeTokens(node string, c wire.ACLCutoff) (accessors []string) {
	for _, t := range e.nodeTokens(node, sharedToken) {
		if isBefore(t, c) {
			accessors = append(accessors, t.AccessorID)
		}
	}
	slices.Sort(accessors)
	return accessors
}

// DeniesByDefault reports whether this server refuses the requests that no rule permits.
func (e *ACLSystem) DeniesByDefault() bool {
	return e.Enabled() && !e.InReportMode() && e.cfg.Settings.Default != acl.Write
}

// HasAllTokens reports whether this datacenter stores all tokens that are valid in it.
func (e *ACLSystem) HasAllTokens() bool { return !e.lacksGlobalTokens() }

// AnonymousWritesOtherNodes reports whether the rules of the anonymous token let a caller write ACLs, or a node with another name.
func (e *ACLSystem) AnonymousWritesOtherNodes(node string) bool {
	s := e.cfg.State()
	_, t := s.ACLToken(nil, wire.ACLAnonymousAccessor)
	search := tokenSearch{node: node, datacenter: e.cfg.Datacenter, retained: map[*acl.Rules]bool{}}
	return t != nil && search.servesOthers(e.grantOf(s, nil, t, ""))
}

// tokenRelation says whether a token can be the agent token of a node.
type tokenRelation int

const (
	unrelatedToken tokenRelation = iota
	exclusiveToken               // no node with another name can use the token
	sharedToken                  // other nodes, or operators, may depend on the token
)

// nodeTokens returns the tokens that have a relation to a node. It never returns the anonymous token.
func (e *ACLSystem) nodeTokens(node string, relation tokenRelation) (found []*wire.ACLToken) {
	if !e.Enabled() {
		return nil
	}
	s := e.cfg.State()
	search := tokenSearch{node: node, datacenter: e.cfg.Datacenter, retained: map[*acl.Rules]bool{}}
	_, tokens := s.ACLTokens(nil, &wire.ACLListRequest{})
	for _, t := range tokens {
		if t.AccessorID != wire.ACLAnonymousAccessor && search.relationOf(e.grantOf(s, nil, t, "")) == relation {
			found = append(found, t)
		}
	}
	return found
}

// tokenSearch is one pass over all tokens, for one node.
type tokenSearch struct {
	node, datacenter string
	// retained keeps rules in memory. The cache in acl.Shared is weak, and would otherwise parse a policy again for a later token.
	retained map[*acl.Rules]bool
}

func (s *tokenSearch) relationOf(g *acl.Grant) tokenRelation {
	rules := s.rulesIn(g, s.datacenter)
	rule := rules.Find(acl.Node, s.node)
	mayWrite := rule.Level == acl.Write
	namesNode := mayWrite && !rule.Prefix || isForNode(g.Token, s.node, s.datacenter)
	switch {
	case namesNode && !s.servesOthers(g):
		return exclusiveToken
	case namesNode, mayWrite && !managesACLs(rules):
		return sharedToken
	}
	return unrelatedToken
}

// servesOthers reports whether a token may write ACLs, or a node with another name, in a datacenter in which the token is valid.
func (s *tokenSearch) servesOthers(g *acl.Grant) bool {
	datacenters := []string{s.datacenter}
	if !g.Token.Local {
		datacenters = append(datacenters, g.Datacenters()...)
	}
	return slices.ContainsFunc(datacenters, func(dc string) bool {
		rules := s.rulesIn(g, dc)
		return managesACLs(rules) || rules.AllowOther(acl.Node, s.node, acl.Write)
	})
}

// rulesIn returns the rules of a token in a datacenter. The default policy does not count, because it needs no token.
func (s *tokenSearch) rulesIn(g *acl.Grant, dc string) *acl.Rules {
	rules, err := g.Merge(dc, acl.Deny)
	if err != nil {
		return acl.Merge(acl.Deny) // a token with an unreadable policy permits nothing
	}
	s.retained[rules] = true
	return rules
}

func managesACLs(rules *acl.Rules) bool { return rules.Allow(acl.ACL, "", acl.Write) }

// isForNode reports whether a token has the node identity of a node in the datacenter dc, or the templated policy builtin/node
// with the name of that node. The policy counts only if it applies in dc.
func isForNode(t *wire.ACLToken, node, dc string) bool {
	for _, i := range t.NodeIdentities {
		inDatacenter := i.Datacenter == "" || wire.SameName(i.Datacenter, dc)
		if wire.SameName(i.NodeName, node) && inDatacenter {
			return true
		}
	}
	for _, p := range t.TemplatedPolicies {
		inDatacenter := len(p.Datacenters) == 0 || slices.ContainsFunc(p.Datacenters, func(name string) bool { return wire.SameName(name, dc) })
		if p.TemplateName == "builtin/node" && p.TemplateVariables != nil && wire.SameName(p.TemplateVariables.Name, node) && inDatacenter {
			return true
		}
	}
	return false
}

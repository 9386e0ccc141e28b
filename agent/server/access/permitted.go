package access

import (
	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// permitted answers which tokens may use an object. It finds their rights in the same way as resolve.
//
// A datacenter without token replication cannot answer, and names the primary datacenter in reply.TokensIn. If req.For names such
// a datacenter, the primary answers in place of that datacenter: only with global tokens, and with that datacenter's default
// policy.
func (e *ACLSystem) permitted(s *state.Store, ws state.WatchSet, req *wire.ACLPermittedRequest,
	reply *wire.ACLPermittedReply) (uint64, error) {
	reply.DefaultPolicy, reply.ReportMode = defaultPolicy(e.cfg.Settings.Default), e.InReportMode()
	res := acl.ParseResource(req.Resource)
	if res == 0 { // the request names no known resource, so the reply has only the settings
		return 0, nil
	}
	if e.lacksGlobalTokens() {
		reply.TokensIn = e.cfg.Settings.PrimaryDatacenter
		return 0, nil
	}
	dc, defaultLevel := e.cfg.Datacenter, e.cfg.Settings.Default
	if req.For != "" {
		dc, defaultLevel = req.For, acl.Deny
		if req.DefaultPolicy == defaultPolicy(acl.Write) {
			defaultLevel = acl.Write
		}
	}
	idx, tokens := s.ACLTokens(ws, &wire.ACLListRequest{GlobalOnly: req.For != ""})
	for _, t := range tokens {
		// grantOf needs no watch set, because ACLTokens watches the policies and the roles, too.
		rules, err := e.grantOf(s, nil, t, req.Without).Merge(dc, defaultLevel)
		if err != nil || !rules.Allow(res, req.Segment, acl.Read) { // rules that cannot be read permit nothing
			continue
		}
		p := wire.ACLPermit{
			AccessorID: t.AccessorID, Description: t.Description, Local: t.Local, ExpirationTime: t.ExpirationTime,
			Access: acl.Read.String(),
		}
		if rules.Allow(res, req.Segment, acl.Write) {
			p.Access = acl.Write.String()
		}
		if rule := rules.Find(res, req.Segment); rule.Policy != "" {
			p.Rule, p.Policy = rule.String(), rule.Policy
			if _, policy := s.ACLPolicyByName(nil, rule.Policy); policy != nil {
				p.PolicyID = policy.ID
			}
		}
		reply.Tokens = append(reply.Tokens, p)
	}
	return idx, nil
}

package server

import (
	"maps"
	"net/netip"
	"strings"
	"time"

	"lictor/agent/identity/authority"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file applies changes of trust to the TLS settings and the open connections of a server. Such changes come from
// the state (revocations and CAs) and from reloads.

// refuseRevoked returns a function that makes this server refuse certificates that have been revoked. The function closes open
// connections, too.
func (s *Server) refuseRevoked() stateConsumer {
	appliedID := ""
	return func(store *state.Store, ws state.WatchSet) error {
		list := s.Revocations(store, ws)
		listID := authority.RevocationsID(list)
		if listID == appliedID { // a watch can fire although the list is unchanged, as after a restore
			return nil
		}
		appliedID = listID
		s.cfg.TLS.RefuseRevoked(authority.Revoked(list, s.cfg.Datacenter, s.cfg.Security.Domain))
		if len(list) > 0 {
			s.cfg.Conns.Recheck()
			s.cfg.CloseRefused()
			s.RenewConns()
		}
		return nil
	}
}

// askRevocationsEvery is how often a server that is behind asks the leader for the revocations.
const askRevocationsEvery = time.Second

// Revocations returns the revocations in store. While this server is behind, it returns the last list that the leader
// has sent instead, because a stolen certificate must not keep working here. It adds watches to ws that fire when the
// result may have changed.
func (m *Methods) Revocations(store *state.Store, ws state.WatchSet) []*wire.Revocation {
	_, list := store.Revocations(ws)
	// relay is the server that answers in place of this one while this one is behind or cut off, usually the leader. Otherwise it
	// is "". The context relayValid ends when the relay changes.
	relay, relayValid := m.calls.Relay()
	ws.Add(relayValid.Done())
	if relay != "" {
		// The reply with the encryption plan also carries the revocations. If the call fails, the previous reply stays in use.
		var reply wire.SecurePlanReply
		req := &wire.SecurePlanRequest{Datacenter: m.cfg.Datacenter}
		if m.calls.CallServer(relayValid, relay, wire.MethodSecurePlan, req, &reply) == nil {
			m.relayedPlan.Store(&reply)
		}
	} else if !m.raft.Raft.Behind() {
		m.relayedPlan.Store(nil)
	}
	lastReply := m.relayedPlan.Load()
	if lastReply != nil {
		list = lastReply.Revoked
	}
	if lastReply != nil || relay != "" {
		// The state of another server cannot be watched, so a timer makes the caller ask again.
		due := make(chan struct{})
		time.AfterFunc(askRevocationsEvery, func() { close(due) })
		ws.Add(due)
	}
	return list
}

// trustDatacenters returns a function that makes this server trust the servers of the other datacenters, whose CAs are in the plan
// for the cluster's encryption.
func (s *Server) trustDatacenters() stateConsumer {
	appliedCAs := map[string]string{}
	return func(store *state.Store, ws state.WatchSet) error {
		cas := map[string]string{}
		if _, plan := store.SecurePlan(ws); plan != nil {
			for _, dc := range plan.Datacenters {
				cas[dc.Name] = dc.CAs
			}
		}
		if maps.Equal(cas, appliedCAs) {
			return nil
		}
		appliedCAs = cas
		if err := s.cfg.TLS.TrustDatacenters(cas); err != nil {
			s.cfg.Log.Error("could not use the CAs of the other datacenters", "error", err)
			return nil
		}
		s.Recheck()
		return nil
	}
}

// acceptIssued returns a function that makes this server accept client agents whose certificate is from the cluster's own CA.
// Servers with auto_encrypt.allow_tls or auto_config.authorization give such certificates to client agents, but have another CA in
// their ca_file, and would refuse those certificates.
func (s *Server) acceptIssued() stateConsumer {
	appliedCAs := ""
	return func(store *state.Store, ws state.WatchSet) error {
		_, roots := store.CARoots(ws)
		var cas strings.Builder
		for _, r := range roots {
			cas.WriteString(r.RootCert)
		}
		if cas.String() == appliedCAs {
			return nil
		}
		appliedCAs = cas.String()
		if err := s.cfg.TLS.AcceptClients([]byte(appliedCAs)); err != nil {
			return err
		}
		s.Recheck()
		return nil
	}
}

// Recheck closes the connections to the RPC port that the current TLS settings would refuse, after their running calls.
func (s *Server) Recheck() { s.RPC.Recheck() }

// RenewConns closes Raft's connections. Raft reconnects to the peers that are still permitted.
func (s *Server) RenewConns() { s.Raft.CloseConns() }

// WouldRefuse returns the callers that other TLS settings would refuse: see rpc.Server.WouldRefuse.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	return s.RPC.WouldRefuse(conf)
}

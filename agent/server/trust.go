package server

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file applies changes of trust to the TLS settings and the open connections of a server. Such changes come from
// the state (revocations and CAs) and from reloads.

// refuseRevoked returns a function that makes this server refuse certificates that have been revoked. The function also closes
// the open connections that may use such a certificate.
func (s *Server) refuseRevoked() stateConsumer {
	appliedID := ""
	return func(store *state.Store, ws state.WatchSet) error {
		list := s.Revocations(store, ws)
		if s.cfg.StoredRevocations != nil && !s.Raft.CaughtUp() {
			// A server that was off gets the revocations before its start, but the log only some time after it can forward calls.
			list = slices.Concat(s.cfg.StoredRevocations(), list)
			addTimer(ws)
		}
		listID := authority.RevocationsID(list)
		if listID == appliedID { // a watch can fire although the list is unchanged, as after a restore
			return nil
		}
		appliedID = listID
		s.cfg.TLS.RefuseRevoked(authority.Revoked(list, s.cfg.Datacenter, s.cfg.Trust.Domain))
		if len(list) > 0 {
			s.cfg.Conns.Recheck() // outgoing RPC connections
			s.cfg.CloseRefused()  // incoming connections
		}
		return nil
	}
}

// askRevocationsEvery is how often a server that lags behind the leader asks another server for the revocations.
const askRevocationsEvery = time.Second

// addTimer makes ws fire after askRevocationsEvery.
func addTimer(ws state.WatchSet) {
	due := make(chan struct{})
	time.AfterFunc(askRevocationsEvery, func() { close(due) })
	ws.Add(due)
}

// Revocations returns the revocations that this server must enforce, and adds watches to ws that fire when the result may have
// changed. The result is normally the list in store.
//
// If this server lags behind the leader or is cut off, store may lack a new revocation, and a stolen certificate would keep
// working here. Revocations then makes an RPC to the relay, and returns the relay's list. The relay is the server that answers
// reads in place of this server, usually the leader.
func (m *Methods) Revocations(store *state.Store, ws state.WatchSet) []*wire.Revocation {
	_, stored := store.Revocations(ws)
	relayAddr, relayCtx := m.calls.Relay() // relayCtx ends when relayAddr is out of date
	ws.Add(relayCtx.Done())
	hasRelay := relayAddr != ""
	if hasRelay {
		m.fetchRelayedPlan(relayCtx, relayAddr)
	} else if !m.raft.Raft.Behind() { // a server that still lags keeps the list of its last relay
		m.relayedPlan.Store(nil)
	}
	relayed := m.relayedPlan.Load()
	if relayed != nil || hasRelay {
		addTimer(ws) // the state of another server cannot be watched
	}
	if relayed != nil {
		return relayed.Revoked
	}
	return stored
}

// fetchRelayedPlan asks the server at addr for the encryption plan, because that reply also carries the revocations. It stores
// the reply in m.relayedPlan. If the call fails, the previous reply stays there.
func (m *Methods) fetchRelayedPlan(ctx context.Context, addr string) {
	var reply wire.SecurePlanReply
	req := &wire.SecurePlanRequest{Datacenter: m.cfg.Datacenter}
	if m.calls.CallServer(ctx, addr, wire.MethodSecurePlan, req, &reply) == nil {
		m.relayedPlan.Store(&reply)
	}
}

// trustDatacenters returns a function that makes this server trust the servers of the other datacenters, whose CAs are in the plan
// for the cluster's encryption.
func (s *Server) trustDatacenters() stateConsumer {
	lastCAs := map[string]string{}
	return func(store *state.Store, ws state.WatchSet) error {
		cas := map[string]string{}
		if _, plan := store.SecurePlan(ws); plan != nil {
			for _, dc := range plan.Datacenters {
				cas[dc.Name] = dc.CAs
			}
		}
		if maps.Equal(cas, lastCAs) {
			return nil
		}
		lastCAs = cas // even if TrustDatacenters fails: only parsing can fail, so the same CAs would fail again
		if err := s.cfg.TLS.TrustDatacenters(cas); err != nil {
			s.cfg.Log.Error("could not use the CAs of the other datacenters", "error", err)
			return nil
		}
		s.closeRefusedRPC()
		return nil
	}
}

// closeRefusedRPC is like Recheck, and includes outgoing connections: an evicted server of another datacenter must get no further calls.
func (s *Server) closeRefusedRPC() {
	s.cfg.Conns.Recheck()
	s.Recheck()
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
			return err // stops the agent (see Server.follow)
		}
		s.Recheck()
		return nil
	}
}

// Recheck closes the connections to the RPC port that the current TLS settings would refuse, after their running calls. It also
// tells the client agents if those settings have other CAs.
func (s *Server) Recheck() {
	s.RPC.Recheck()
	s.Trust.Secure.CheckConfiguredCAs()
}

// RenewConns replaces all of Raft's connections. Closing them is enough: Raft reconnects by itself, and the new handshakes use
// the current TLS settings.
func (s *Server) RenewConns() { s.Raft.CloseConns() }

// WouldRefuse returns the callers that other TLS settings would refuse: see rpcserver.Server.WouldRefuse.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	return s.RPC.WouldRefuse(conf)
}

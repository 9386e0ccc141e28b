package server

import (
	"maps"
	"net/netip"
	"strings"

	"lictor/agent/server/security/authority"
	"lictor/agent/server/state"
	"lictor/tlsutil"
)

// This file keeps the connections of a server in line with whom it trusts: the state says that, and so does a reload.

// refuseRevoked makes this server refuse certificates that have been revoked. It closes open connections, too.
func (s *Server) refuseRevoked() follower {
	known := ""
	return func(store *state.Store, ws state.WatchSet) error {
		_, list := store.Revocations(ws)
		now := authority.RevocationsID(list)
		if now == known { // a restore has replaced the state
			return nil
		}
		known = now
		s.cfg.TLS.RefuseRevoked(authority.Revoked(list, s.cfg.Datacenter, s.cfg.Security.Domain))
		if len(list) > 0 {
			s.cfg.Conns.Recheck()
			s.cfg.CloseRefused()
			s.RenewConns()
		}
		return nil
	}
}

// trustDatacenters makes this server trust the servers of the other datacenters, whose CAs are in
// the plan for the cluster's encryption.
func (s *Server) trustDatacenters() follower {
	known := map[string]string{}
	return func(store *state.Store, ws state.WatchSet) error {
		cas := map[string]string{}
		if _, plan := store.SecurePlan(ws); plan != nil {
			for _, dc := range plan.Datacenters {
				cas[dc.Name] = dc.CAs
			}
		}
		if maps.Equal(cas, known) {
			return nil
		}
		known = cas
		if err := s.cfg.TLS.TrustDatacenters(cas); err != nil {
			s.cfg.Log.Error("could not use the CAs of the other datacenters", "error", err)
			return nil
		}
		s.Recheck()
		return nil
	}
}

// acceptIssued makes this server accept client agents whose certificate is from the cluster's
// own CA. Servers with auto_encrypt.allow_tls or auto_config.authorization give such certificates
// to client agents, but their ca_file has another CA.
func (s *Server) acceptIssued() follower {
	known := ""
	return func(store *state.Store, ws state.WatchSet) error {
		_, roots := store.CARoots(ws)
		var cas strings.Builder
		for _, r := range roots {
			cas.WriteString(r.RootCert)
		}
		if cas.String() == known {
			return nil
		}
		known = cas.String()
		if err := s.cfg.TLS.AcceptClients([]byte(known)); err != nil {
			return err
		}
		s.Recheck()
		return nil
	}
}

// Recheck closes the connections to the RPC port that the TLS settings would refuse by now, after their current calls.
func (s *Server) Recheck() { s.RPC.Recheck() }

// RenewConns closes the connections of Raft, which opens those again that are permitted.
func (s *Server) RenewConns() { s.Raft.CloseConns() }

// WouldRefuse returns the callers that other TLS settings would refuse: see rpc.Server.WouldRefuse.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	return s.RPC.WouldRefuse(conf)
}

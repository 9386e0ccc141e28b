package membership

import (
	"maps"
	"strings"

	"lictor/agent/server/state"
)

// TrustDatacenters returns a function that makes this server trust the servers of the other datacenters, whose CAs are in
// the plan for the cluster's encryption.
func (k *Keeper) TrustDatacenters() func(*state.Store, state.WatchSet) error {
	known := map[string]string{}
	return func(s *state.Store, ws state.WatchSet) error {
		cas := map[string]string{}
		if _, plan := s.SecurePlan(ws); plan != nil {
			for _, dc := range plan.Datacenters {
				cas[dc.Name] = dc.CAs
			}
		}
		if maps.Equal(cas, known) {
			return nil
		}
		known = cas
		if err := k.cfg.TLS.TrustDatacenters(cas); err != nil {
			k.log.Error("could not use the CAs of the other datacenters", "error", err)
			return nil
		}
		k.cfg.Server.RPC.Recheck()
		return nil
	}
}

// AcceptIssued returns a function that makes this server accept client agents whose certificate is from the cluster's
// own CA. Servers with auto_encrypt.allow_tls or auto_config.authorization give such certificates
// to client agents, but their ca_file has another CA.
func (k *Keeper) AcceptIssued() func(*state.Store, state.WatchSet) error {
	known := ""
	return func(s *state.Store, ws state.WatchSet) error {
		_, roots := s.CARoots(ws)
		var cas strings.Builder
		for _, r := range roots {
			cas.WriteString(r.RootCert)
		}
		if cas.String() == known {
			return nil
		}
		known = cas.String()
		if err := k.cfg.TLS.AcceptClients([]byte(known)); err != nil {
			return err
		}
		k.cfg.Server.RPC.Recheck()
		return nil
	}
}

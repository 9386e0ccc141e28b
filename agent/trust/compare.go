package trust

import (
	"lictor/agent/trust/authority"
	"lictor/tlsutil"
)

// This file compares the CAs and revocations that an agent has with those of its cluster.

// serverTrustIsOld reports whether this is a server whose own state has other CAs or revocations than its files, which a renewal
// replaces. current is the fingerprint of those in the state.
func (rec *Reconciler) serverTrustIsOld() (current string, isOld bool) {
	cfg := rec.cfg.Settings()
	if rec.cfg.Server == nil || !cfg.isMember() {
		return "", false
	}
	current = rec.cfg.Server.MemberTrust()
	if !hasClusterCAs(cfg) { // it may have lost a CA from ca_file that it still has in its files
		return current, current != "" && current != cfg.Self.StoredTrust()
	}
	revoked, _ := cfg.Self.Revoked() // a renewal replaces a damaged file
	return current, current != "" && current != authority.Trust(rec.cfg.TLS.Trust(), revoked)
}

// hasClusterCAs returns whether the agent's CAs are from the cluster, and not from an operator.
func hasClusterCAs(cfg *Settings) bool {
	return cfg.CAFile == cfg.Self.CAsFile()
}

// ManualCAs returns the CAs in this agent's configuration, in PEM, or nil if they are from the
// cluster.
func ManualCAs(cfg *Settings, conf *tlsutil.Configurator) []byte {
	if hasClusterCAs(cfg) {
		return nil
	}
	return conf.ConfiguredRoots()
}

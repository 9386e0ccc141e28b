package identity

import (
	"slices"
	"time"

	"lictor/agent/identity/authority"
	"lictor/tlsutil"
)

// This file notices changes of the cluster's CAs and revocations, which together are its "trust", even if the agent's own server hides them.
// Each server announces a fingerprint of the current trust in gossip. That also covers the CAs in the servers' configuration, which are not
// in Raft. Any holder of the gossip key can announce a fingerprint, so it only ever causes a renewal.

// announcement is a result of announcedTrust. It is valid while the LAN pool's counter ServerChanges equals serverChanges.
type announcement struct {
	serverChanges uint64
	fingerprints  []string
}

// announcedTrust returns the fingerprints that the live servers announce, sorted. The caller must not change the list.
func (k *Keeper) announcedTrust() (list []string) {
	changes := k.cfg.LAN.ServerChanges()
	if last := k.announced; last != nil && last.serverChanges == changes {
		return last.fingerprints
	}
	for _, s := range k.servers() {
		if s.Alive() && s.Encryption.MemberTrust != "" {
			list = append(list, s.Encryption.MemberTrust)
		}
	}
	slices.Sort(list)
	list = slices.Compact(list)
	k.announced = &announcement{changes, list}
	return list
}

const (
	tagLag     = 10 * time.Second // how long gossip may take to deliver the servers' new fingerprint
	maxPending = 16               // limits the memory that forged announcements can take
)

// trustWatch finds the fingerprints that call for the renewal of one certificate.
type trustWatch struct {
	k        *Keeper
	isMember bool // the certificate is that of a member

	seen []string // the fingerprints at the last look that found any
	// pending are those that have appeared since the last renewal, and that the agent has not had. They stay if the announcement ends,
	// and count even if another server announces the agent's own fingerprint, because an attacker could keep announcing the old one.
	pending []string
	// differsSince is when the agent found that no server announces its fingerprint, or zero. It may have renewed at a server that lagged.
	differsSince time.Time

	ownInputs trustInputs
	had       []string // the latest results of own; the last one is for ownInputs
}

// trustInputs changes when the agent has got other CAs or revocations.
type trustInputs struct {
	tls     tlsutil.Settings
	revoked string
}

// own returns the agent's fingerprint. It is "" if the agent has other CAs than a renewal brings, so that only changes count.
func (w *trustWatch) own() string {
	cfg := w.k.cfg.Settings()
	if !w.isMember || !hasClusterCAs(cfg) {
		return ""
	}
	if inputs := (trustInputs{w.k.cfg.TLS.RPC(), w.k.revoked.fingerprint()}); w.had == nil || inputs != w.ownInputs {
		revoked, _ := cfg.Self.Revoked() // a renewal replaces a damaged file
		w.ownInputs, w.had = inputs, append(w.had[max(len(w.had)-maxPending, 0):], authority.Trust(w.k.cfg.TLS.Trust(), revoked))
	}
	return w.had[len(w.had)-1]
}

// check reports whether a renewal would bring another trust. A server compares with its own state, whose fingerprint it returns as the cause.
// Gossip is no cause: see need.
func (w *trustWatch) check() (cause string, isBehind bool) {
	own := w.own()
	if w.k.cfg.Server != nil && own != "" {
		current := w.k.cfg.Server.MemberTrust()
		return current, current != "" && current != own
	}
	announced := w.k.announcedTrust()
	if w.seen == nil && own == "" {
		w.seen = announced
	}
	for _, fingerprint := range announced {
		if !slices.Contains(w.seen, fingerprint) && len(w.pending) < maxPending {
			w.pending = append(w.pending, fingerprint)
		}
	}
	if len(announced) > 0 {
		w.seen = announced
	}
	w.pending = slices.DeleteFunc(w.pending, func(fingerprint string) bool { return slices.Contains(w.had, fingerprint) })

	differs := own != "" && len(announced) > 0 && !slices.Contains(announced, own)
	if !differs {
		w.differsSince = time.Time{}
	} else if w.differsSince.IsZero() {
		w.differsSince = time.Now()
	}
	return "", len(w.pending) > 0 || (differs && time.Since(w.differsSince) > tagLag)
}

// renewed records a renewal.
func (w *trustWatch) renewed() { w.pending, w.differsSince = nil, time.Time{} }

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
	return conf.Roots()
}

package membership

import (
	"math/rand/v2"
	"slices"
	"time"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server/security/authority"
	"lictor/tlsutil"
)

// This file is for the time in which the cluster changes its CA or revokes certificates. Each
// server announces in gossip what the members trust that renew their certificate now. The others
// renew theirs, too.

// announcedTrust returns the fingerprints that the live servers announce, sorted.
func (k *Keeper) announcedTrust() (list []string) {
	for _, s := range members.Servers(k.cfg.LAN.Members()) {
		if s.Alive() && s.Encryption.MemberTrust != "" {
			list = append(list, s.Encryption.MemberTrust)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// hasPresentTrust returns whether this agent trusts what the servers announce. A server knows that
// itself, and does not ask gossip.
func (k *Keeper) hasPresentTrust() bool {
	var announced []string
	if k.cfg.Server == nil {
		announced = k.announcedTrust()
	} else if own := k.cfg.Server.MemberTrust(); own != "" {
		announced = []string{own}
	}
	if len(announced) == 0 {
		return true
	}
	revoked, err := enrolled(k.cfg.Settings()).Revoked()
	return err == nil && slices.Contains(announced, authority.Trust(k.cfg.TLS.Trust(), revoked))
}

// trustWatch notices when the servers announce something else than before. It is for agents that do
// not trust exactly what members trust.
type trustWatch struct {
	k        *Keeper
	known    []string
	attempts pacer
}

func (w *trustWatch) changed() bool {
	now := w.k.announcedTrust()
	if len(now) == 0 || slices.Equal(now, w.known) {
		return false
	}
	first := w.known == nil
	if !first && !w.attempts.allow(time.Now()) {
		return false
	}
	w.known = now
	return !first
}

// FollowCAs returns a function that calls outdated if the CA has changed, because the services on this machine need new
// certificates then. The function must be called regularly.
func (k *Keeper) FollowCAs(outdated func()) func() {
	cas := &trustWatch{k: k}
	return func() {
		if cas.changed() {
			outdated()
		}
	}
}

// serverLag is how much later than the others a server may apply a change. Until then, it issues
// certificates from the CA before.
const serverLag = 300 * time.Millisecond

// afterOthers returns a random time for a renewal that all agents do after a change of the CA. A
// server does not wait: until then, it accepts certificates from a CA that has been dropped.
func (k *Keeper) afterOthers() time.Time {
	if k.cfg.Server != nil {
		return time.Now()
	}
	return time.Now().Add(serverLag + rand.N(renewalShare*time.Duration(k.cfg.LAN.NumAlive()+1)))
}

// hasClusterCAs returns whether the agent's CAs are from the cluster, and not from an operator.
func hasClusterCAs(cfg *config.Config) bool {
	return cfg.TLS.InternalRPC.CAFile == enrolled(cfg).CAsFile()
}

// ManualCAs returns the CAs in this agent's configuration, in PEM, or nil if they are from the
// cluster.
func ManualCAs(cfg *config.Config, conf *tlsutil.Configurator) []byte {
	if hasClusterCAs(cfg) {
		return nil
	}
	return conf.Roots()
}

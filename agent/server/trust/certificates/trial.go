package certificates

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"lictor/agent/members"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file says what a CA must prove in this cluster: see authority.Trial.

// BasicTrial returns the trial for the certificates that servers with these settings issue without any command. It is for a CA from the
// configuration of Consul or Lictor. That CA may be restricted to services, which matters only when agents are to get certificates too.
func (s Settings) BasicTrial(datacenter string) authority.Trial {
	t := authority.Trial{Kinds: authority.ForServices, Datacenter: datacenter, Domain: s.Domain}
	if s.AutoEncrypt || s.AutoConfig != nil {
		t.Kinds |= authority.ForAutoClients
	}
	return t
}

// FullTrial returns the trial for all kinds of certificates, with the names and addresses of the present members.
func (iss *Issuer) FullTrial() authority.Trial {
	t := iss.cfg.BasicTrial(iss.cfg.Datacenter)
	t.Kinds |= authority.ForMembers
	for _, m := range members.Live(iss.cfg.Members()) {
		if addr, isValid := netip.AddrFromSlice(m.Addr); isValid && !addr.IsLoopback() {
			t.IPs = append(t.IPs, m.Addr)
		}
	}
	_, revocations := iss.cfg.State().Revocations(nil)
	for row := range iss.cfg.State().RosterRows() {
		if roster.IsMember(row, revocations) {
			t.DNSNames, t.IPs = append(t.DNSNames, row.DNSNames...), append(t.IPs, row.IPs...)
		}
	}
	slices.Sort(t.DNSNames)
	t.DNSNames = slices.Compact(t.DNSNames)
	slices.SortFunc(t.IPs, slices.Compare)
	t.IPs = slices.CompactFunc(t.IPs, net.IP.Equal)
	return t
}

// TrySigning runs BasicTrial with the active CA. Without its private key, it returns wire.ErrNoCAKey.
func (iss *Issuer) TrySigning() error {
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	err = iss.cfg.Authority.Try(root, iss.cfg.BasicTrial(iss.cfg.Datacenter))
	if errors.Is(err, authority.ErrNoKey) {
		return wire.ErrNoCAKey
	}
	return err
}

// TryForMembers returns an error if the certificates of members would not work with root as their CA. A server without its private key
// cannot tell, and returns nil.
func (iss *Issuer) TryForMembers(root *wire.CARoot) error {
	t := iss.FullTrial()
	t.Kinds, t.AgentCAs = authority.ForMembers, iss.cfg.TLS.Roots()
	return iss.tryWithKey(root, t)
}

// TrySuccessor is the last trial of a prepared CA, which has its cross-signatures now. As in TryForMembers, only a server with the key can
// fail it.
func (iss *Issuer) TrySuccessor(root *wire.CARoot) error {
	t := iss.FullTrial()
	// A cross-signature has the restrictions of the CA that made it. They must not keep the cluster from replacing that CA.
	if active := ActiveRoot(iss.cfg.State(), nil); active == nil || iss.TryForMembers(active) == nil {
		t.AgentCAs = iss.cfg.TLS.Roots()
	}
	return iss.tryWithKey(root, t)
}

func (iss *Issuer) tryWithKey(root *wire.CARoot, t authority.Trial) error {
	if !iss.cfg.Authority.Has(root.ID) {
		return nil
	}
	return iss.cfg.Authority.Try(root, t)
}

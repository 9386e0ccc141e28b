package agent

import (
	"context"
	"net/netip"
	"slices"

	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/status"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file connects package encryption to the parts of this agent that encrypt.

// encryptionReport returns the current state of this agent's encryption.
func (a *Agent) encryptionReport() *wire.EncryptionReport { return a.encryptionParts().Report() }

// encodedReport returns this agent's report for a confirmation. After an error it returns nil, and the leader asks by gossip.
func (a *Agent) encodedReport() []byte {
	b, _ := encryption.Encode(a.encryptionParts().Brief())
	return b
}

// encryptionSummary returns what this agent would announce about its encryption in the LAN pool, or in the WAN pool.
func (a *Agent) encryptionSummary(kind gossip.Kind) members.Encryption {
	return encryption.Summary(a.encryptionParts().Brief(), kind)
}

// encryptionParts returns the parts of this agent from which package encryption builds a report.
func (a *Agent) encryptionParts() *encryption.Parts {
	parts := &encryption.Parts{
		TLS: a.tls, LAN: a.lan, WAN: a.wan, Dialled: a.conns,
		API: a.listeners.DescribeAPI(a.tls.HTTPS()), Ports: a.listeners.PlainPorts(),
	}
	parts.IsEvicted = func(name string) bool {
		return members.Revoked(a.reports.WasRevoked).IsEvicted(name, a.cfg.Load().Node.Datacenter, a.lan)
	}
	a.reports.AddEncryption(parts)
	for _, l := range a.areas.Links() {
		parts.Areas = append(parts.Areas, wire.EncryptionArea{Datacenter: l.Area().PeerDatacenter, TLS: l.Encrypts()})
	}
	return parts
}

// isManaged reports whether this agent gets its gossip key and its encryption settings from the servers.
func (a *Agent) isManaged() bool {
	cfg := a.cfg.Load()
	hasOnlyAutoConfig := cfg.AutoConfig.Enabled && cfg.Member.Step == "" // its servers may be set up by hand
	return cfg.Member.File != "" && cfg.Member.Step != wire.SecurePlain.String() && !hasOnlyAutoConfig
}

// setupWith returns the setup that decides on the advice if RPC with a peer is refused.
func (a *Agent) setupWith(peer netip.Addr) tlsutil.Setup {
	isInOtherDatacenter := len(a.lan.MembersAt(peer))+len(a.lan.MembersCallingFrom(peer)) == 0 && a.directory.Name(peer) != ""
	hasIssuedCertificate := func(s members.Member) bool { return s.Encryption.Issued }
	switch {
	case isInOtherDatacenter, a.cfg.Load().Node.DevKeys: // join tokens do not apply
		return tlsutil.SetupByHand
	case a.isManaged():
		return tlsutil.SetupManaged
	case slices.ContainsFunc(members.Servers(a.lan.ServerMembers()), hasIssuedCertificate):
		return tlsutil.SetupOutside
	}
	return tlsutil.SetupByHand
}

// inventory lists this agent's keys, certificates and listeners.
func (a *Agent) inventory() *wire.EncryptionInventory {
	inv := a.encryptionParts().Inventory(a.listeners.DescribePlain())
	a.reports.AddInventory(inv)
	return inv
}

// localRow returns this agent's row of the encryption status, with its inventory.
func (a *Agent) localRow() wire.EncryptionRow {
	row := a.gatherer.Self()
	row.Report.Inventory = a.inventory()
	return row
}

// openEncryptionReports creates the parts that collect the encryption reports of other agents, and that verify them.
func (a *Agent) openEncryptionReports(cfg *config.Config) {
	gather := encryption.Config{Node: a.lan.LocalMember().Name, LAN: a.lan, Self: a.encryptionReport, Log: a.log.Named("encryption")}
	if a.wan != nil { // an interface with a nil pool would not be nil
		gather.WAN = a.wan
	}
	a.gatherer = encryption.New(gather)
	a.status = &status.Reader{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Gatherer: a.gatherer, Router: a.router,
		Call: a.RPC, Authorize: a.Authorize, Log: a.log,
	}
	a.verifier = &proof.Verifier{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Source: cfg.Network.Source(),
		LAN: a.lan, WAN: a.wan, Areas: a.areas.Members, TLS: a.tls, Conns: a.conns, Gatherer: a.gatherer,
		Call: a.RPC, Self: a.localRow, Latest: &a.proofs, Log: a.log,
		Ports: func() (http, https int) {
			ports := withBoundHTTPS(a.cfg.Load(), a.listeners).Ports
			return ports.HTTP, ports.HTTPS
		},
	}
}

// Encryption returns how agents encrypt their traffic, and a verdict on the cluster: see status.Reader.Read.
func (a *Agent) Encryption(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	return a.status.Read(ctx, req)
}

// OwnEncryption is like Encryption, and describes only this agent.
func (a *Agent) OwnEncryption() *wire.EncryptionStatus { return a.status.Own() }

// VerifyEncryption probes what the ports of every live member accept. It returns proof.ErrBusy if another call is running.
func (a *Agent) VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error) {
	return a.verifier.Verify(ctx, proof.PoolsFor(lanOnly))
}

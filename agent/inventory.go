package agent

import (
	"lictor/agent/httpapi/sockets"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// maxInventoryCAs keeps an inventory within the size of a request, even if ca_path has all CAs of the system.
const maxInventoryCAs = 16

// inventory lists this agent's keys, certificates and listeners.
func (a *Agent) inventory() *wire.EncryptionInventory {
	inv := &wire.EncryptionInventory{Module: version.Crypto().String(), KeyBits: map[string]int{}}
	inv.Listeners = append(a.listeners.DescribeAPI(a.tls.HTTPS()), a.listeners.DescribePlain()...)
	for _, pool := range []*gossip.Pool{a.lan, a.wan} {
		if pool != nil {
			pool.AddKeyBits(inv.KeyBits)
		}
	}
	_, inv.KeysSince = a.lan.Keys()
	describe := func(list []tlsutil.Description) (out []wire.CertificateDescription) {
		inv.Cut = inv.Cut || len(list) > maxInventoryCAs
		for _, d := range list[:min(len(list), maxInventoryCAs)] {
			out = append(out, wire.CertificateDescription(d))
		}
		return out
	}
	tlsInventory := func(https bool) wire.TLSInventory {
		t := a.tls.Inventory(https)
		return wire.TLSInventory{Chain: describe(t.Chain), CAs: describe(t.CAs),
			MinVersion: t.MinVersion, CipherSuites: t.CipherSuites, KeyExchanges: t.KeyExchanges}
	}
	const forRPC, forHTTPS = false, true
	inv.RPC = tlsInventory(forRPC)
	if a.listeners.Has(sockets.HTTPS) {
		inv.HTTPS = tlsInventory(forHTTPS)
	}
	a.reports.AddInventory(inv)
	return inv
}

// localRow returns this agent's row of the encryption status, with its inventory.
func (a *Agent) localRow() wire.EncryptionRow {
	row := a.gatherer.Self()
	row.Report.Inventory = a.inventory()
	return row
}

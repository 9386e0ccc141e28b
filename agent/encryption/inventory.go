package encryption

import (
	"slices"

	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// maxInventoryCAs keeps an inventory within the size of a request, even if ca_path has all CAs of the system.
const maxInventoryCAs = 16

// Inventory lists this agent's keys, certificates and listeners. otherListeners are those that do not serve the API.
func (p *Parts) Inventory(otherListeners []wire.EncryptionListener) *wire.EncryptionInventory {
	inv := &wire.EncryptionInventory{Module: version.Crypto().String(), KeyBits: map[string]int{}}
	inv.Listeners = slices.Concat(p.API, otherListeners)
	for _, pool := range []*gossip.Pool{p.LAN, p.WAN} {
		if pool != nil {
			pool.AddKeyBits(inv.KeyBits)
		}
	}
	_, inv.KeysSince = p.LAN.Keys()
	describe := func(list []tlsutil.Description) (out []wire.CertificateDescription) {
		inv.Cut = inv.Cut || len(list) > maxInventoryCAs
		for _, d := range list[:min(len(list), maxInventoryCAs)] {
			out = append(out, wire.CertificateDescription(d))
		}
		return out
	}
	tlsInventory := func(t tlsutil.Inventory) wire.TLSInventory {
		return wire.TLSInventory{Chain: describe(t.Chain), CAs: describe(t.CAs),
			MinVersion: t.MinVersion, CipherSuites: t.CipherSuites, KeyExchanges: t.KeyExchanges}
	}
	inv.RPC = tlsInventory(p.TLS.Inventory())
	if slices.ContainsFunc(p.API, func(l wire.EncryptionListener) bool { return l.Kind == "https" }) {
		inv.HTTPS = tlsInventory(p.TLS.InventoryHTTPS())
	}
	return inv
}

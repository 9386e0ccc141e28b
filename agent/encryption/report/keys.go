package report

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
)

// Key is a gossip key. It does not expire.
type Key struct {
	Fingerprint string
	Bits        int       // 0 if unknown
	Since       time.Time `json:",omitzero"` // a member has had it at least since then; zero if unknown
	Pools       []string  // LAN, WAN
	Primary     []string  // members that encrypt with it, if they encrypt
	Accepted    []string  // other members that have it
}

// Certificate is the certificate of a member or of a CA.
type Certificate struct {
	wire.CertificateDescription
	Kind    string   // one of the constants below
	Uses    []string // RPC, HTTPS
	SignsIn []string `json:",omitempty"` // the datacenters whose servers sign new certificates with this CA
	Members []string // the members that present the certificate or, if it is a CA, trust it
	Seen    bool     // a port has presented it in a test
	// WorksUntil is set if a CA of a member's certificate expires first, or at the same time.
	WorksUntil time.Time `json:",omitzero"`
}

// Values of Certificate.Kind.
const (
	kindCA           = "CA"
	kindIntermediate = "intermediate"
	kindMember       = "member"
)

func (r *Report) listKeys(agents []*agent) {
	keys := map[string]*Key{}
	for _, a := range agents {
		if a.Gossip == "" && a.check(proof.GossipKey, lan).OK { // the member reports nothing, but has answered a ping with the test's key
			addToSet(&keyOf(keys, a.testKey, lan).Accepted, a.name)
		}
		rings := map[string][]string{lan: append([]string{a.Key}, a.OtherKeys...), wan: append([]string{a.KeyWAN}, a.OtherWAN...)}
		for pool, ring := range rings {
			for i, fingerprint := range ring {
				if fingerprint == "" {
					continue
				}
				k := keyOf(keys, fingerprint, pool)
				k.Bits = a.keyBits[fingerprint]
				if inv := a.inventory; pool == lan && inv != nil && !inv.KeysSince.IsZero() {
					if k.Since.IsZero() || inv.KeysSince.Before(k.Since) {
						k.Since = inv.KeysSince.UTC().Truncate(time.Second)
					}
				}
				if i == 0 { // the primary key is the first of the ring
					addToSet(&k.Primary, a.name)
				} else {
					addToSet(&k.Accepted, a.name)
				}
			}
		}
	}
	r.Keys = sortedValues(keys, func(a, b Key) int { return len(b.Primary) - len(a.Primary) })
}

// keyOf returns the entry of a gossip key in keys, and creates the entry if there is none. It also adds pool to the Pools of the entry.
func keyOf(keys map[string]*Key, fingerprint, pool string) *Key {
	if keys[fingerprint] == nil {
		keys[fingerprint] = &Key{Fingerprint: fingerprint}
	}
	addToSet(&keys[fingerprint].Pools, pool)
	return keys[fingerprint]
}

func (r *Report) listCertificates(agents []*agent) {
	byFingerprint := map[string]*Certificate{}
	add := func(d wire.CertificateDescription, kind, use, member string) *Certificate {
		c := byFingerprint[d.Fingerprint]
		if c == nil {
			c = &Certificate{CertificateDescription: d, Kind: kind, Uses: []string{}, Members: []string{}}
			byFingerprint[d.Fingerprint] = c
		}
		c.SignerID = cmp.Or(c.SignerID, d.SignerID)
		if member != "" {
			addToSet(&c.Uses, use)
			addToSet(&c.Members, member)
		}
		return c
	}
	for _, a := range agents {
		rpc, https := a.handshakes()
		inventory := a.inventoryOrEmpty()
		for _, p := range []struct {
			use    string
			seen   *proof.Handshake
			stated wire.TLSInventory
		}{{"RPC", rpc, inventory.RPC}, {"HTTPS", https, inventory.HTTPS}} {
			if p.seen != nil && p.seen.Certificate.Fingerprint != "" {
				add(p.seen.Certificate, kindMember, p.use, a.name).Seen = true
			}
			for _, d := range p.stated.CAs {
				add(d, kindCA, p.use, a.name)
			}
			kind := kindMember // a chain begins with the member's own certificate
			for _, d := range p.stated.Chain {
				c := add(d, kind, p.use, a.name)
				if end := a.expiryOfIssuer(strings.ToLower(p.use)); kind == kindMember && !end.IsZero() {
					c.WorksUntil = end
				}
				kind = kindIntermediate
			}
		}
		if d := inventory.ClusterSigner; d != nil {
			addToSet(&add(*d, kindCA, "", "").SignsIn, a.Datacenter)
		}
	}
	r.Certificates = sortedValues(byFingerprint, func(a, b Certificate) int {
		return cmp.Or(strings.Compare(a.Kind, b.Kind), a.NotAfter.Truncate(day).Compare(b.NotAfter.Truncate(day)),
			slices.Compare(a.Members, b.Members))
	})
	r.warnOfSeveralCAs(agents)
}

// expiryOfIssuer returns when a CA ends the agent's certificate of a kind, such as "rpc". It returns zero if the certificate expires first.
func (a *agent) expiryOfIssuer(kind string) time.Time {
	if a.Report != nil {
		for _, c := range a.Report.Certificates {
			if c.Kind == kind && c.Link != "" {
				return c.NotAfter
			}
		}
	}
	return time.Time{}
}

const day = 24 * time.Hour

// warnOfSeveralCAs warns about each datacenter that seems to be changing its CA.
func (r *Report) warnOfSeveralCAs(agents []*agent) {
	signers, hasOlderCAs := map[string][]string{}, map[string]bool{}
	for _, a := range agents {
		if a.CA != "" {
			list := signers[a.Datacenter]
			for _, ca := range append([]string{a.CA}, a.OlderCAs...) {
				addToSet(&list, ca)
			}
			signers[a.Datacenter] = list
			hasOlderCAs[a.Datacenter] = hasOlderCAs[a.Datacenter] || len(a.OlderCAs) > 0
		}
	}
	for _, d := range r.Datacenters {
		cas := strings.Join(signers[d.Name], ", ")
		if hasOlderCAs[d.Name] {
			addFinding(&r.Warnings, "The datacenter "+d.Name+" is changing its CA. Until that is done, the old CA is still trusted. Key IDs: "+cas, "")
		} else if len(signers[d.Name]) > 1 {
			addFinding(&r.Warnings, "The members of datacenter "+d.Name+" have certificates from several CAs. Key IDs: "+cas, "")
		}
	}
}

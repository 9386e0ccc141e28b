package encryption

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file shortens, encodes and validates the report of one agent, which must fit into the answer to a gossip query. It also derives
// the agent's gossip tag (Summary) and its weaknesses from the report.

// Limits on a report. An agent shortens its report when it makes it, because peers
// influence its length. Encode shortens it again until it fits into an answer.
const (
	// MaxAnswer is the maximum size of an encoded report, in bytes. Serf limits the
	// answer to a query to 1024 bytes, and that includes a header with the node's name.
	MaxAnswer = 820

	maxPeers        = 16
	maxFaults       = 16 // failed exchanges with peers
	maxCertificates = 8
	maxListeners    = 8
	maxKeys         = 8
	maxText         = 200     // bytes of a name or an address
	maxReason       = 280     // bytes of the reason for a fault, which ends with the setting to change
	maxLocalText    = 1 << 11 // bytes of any text in a report that is shown on the agent that has made it
)

func clip(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	return strings.ToValidUTF8(s[:limit-3], "") + "..."
}

// clipReason cuts a reason in the middle, because its end says what to change.
func clipReason(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	head := limit / 5
	return strings.ToValidUTF8(s[:head], "") + "..." + strings.ToValidUTF8(s[len(s)-(limit-3-head):], "")
}

// shortenReport shortens the lists of r, its texts to textLimit bytes, its reasons to reasonLimit bytes, and its lists of CAs to caLimit. It
// replaces the lists with copies.
func shortenReport(r *wire.EncryptionReport, textLimit, reasonLimit, caLimit int) {
	r.FIPS = clip(r.FIPS, textLimit)
	r.API = truncate(plainAPIFirst(r.API), maxListeners, &r.Cut)
	r.Certificates = truncate(r.Certificates, maxCertificates, &r.Cut)
	r.Troubles = truncate(r.Troubles, maxFaults, &r.Cut)
	hashLongCALists(r, caLimit)
	r.OlderCAs = truncate(r.OlderCAs, maxCAsInAnswer, &r.Cut)
	for _, g := range []*wire.EncryptionGossip{&r.LAN, r.WAN} {
		if g != nil {
			g.OtherKeys = truncate(g.OtherKeys, maxKeys, &r.Cut)
			g.Peers = truncate(g.Peers, maxPeers, &r.Cut)
		}
	}
	r.RPC.Peers = truncate(r.RPC.Peers, maxPeers, &r.Cut)
	r.RPC.WithoutPostQuantum = truncate(r.RPC.WithoutPostQuantum, maxPeers, &r.Cut)
	for i, addr := range r.RPC.WithoutPostQuantum {
		r.RPC.WithoutPostQuantum[i] = clip(addr, textLimit)
	}
	for i := range r.Certificates {
		r.Certificates[i].Issuer = clip(r.Certificates[i].Issuer, textLimit)
	}
	for i := range r.Troubles {
		t := &r.Troubles[i]
		t.Reason, t.Peer, t.Node = clipReason(t.Reason, reasonLimit), clip(t.Peer, textLimit), clip(t.Node, textLimit)
		if reasonLimit == maxReason || !strings.HasSuffix(t.Reason, t.Fix) {
			t.Fix = "" // an answer has no room to repeat the end of the reason
		}
	}
	for i := range r.API {
		r.API[i].Addr = clip(r.API[i].Addr, textLimit)
	}
}

// plainAPIFirst moves the listeners that serve plain HTTP to other machines to the front, so that a shortened list keeps them.
func plainAPIFirst(list []wire.EncryptionListener) []wire.EncryptionListener {
	return append(filter(list, isPlainAPI), filter(list, func(l wire.EncryptionListener) bool { return !isPlainAPI(l) })...)
}

func isPlainAPI(l wire.EncryptionListener) bool { return l.Kind == "http" && !l.Local }

// truncate returns a copy of the first n elements. It sets *cut if it leaves any out.
func truncate[T any](list []T, n int, cut *bool) []T {
	if len(list) <= n {
		return slices.Clone(list)
	}
	*cut = true
	return slices.Clone(list[:n])
}

// reportHandle has the msgpack settings of an answer, the same that Serf uses for gossip.
var reportHandle = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.RawToString = true
	h.TimeNotBuiltin = true
	h.MaxDepth = 8
	h.MaxInitLen = 64
	return h
}()

// Encode encodes a report as the answer to a query, in at most MaxAnswer bytes. It leaves
// out what does not fit, the least important parts first, and sets Cut if it did. It does
// not change r.
func Encode(r *wire.EncryptionReport) ([]byte, error) {
	short := *r
	if r.WAN != nil {
		wan := *r.WAN
		short.WAN = &wan
	}
	shortenReport(&short, maxText, maxReason, maxCAsInAnswer)
	// These functions shorten the report, the least important part first. Each returns
	// false if it has nothing left to remove.
	shorten := []func() bool{
		func() bool { return halve(&short.RPC.Peers) },
		func() bool { return halve(&short.LAN.Peers) },
		func() bool { return short.WAN != nil && halve(&short.WAN.Peers) },
		func() bool { return len(short.RPC.WithoutPostQuantum) > 4 && halve(&short.RPC.WithoutPostQuantum) },
		func() bool { return len(short.Troubles) > 1 && halve(&short.Troubles) },
		func() bool { return dropIssuers(short.Certificates) },
		func() bool { return halve(&short.API) },
		func() bool { return len(short.Certificates) > 1 && halve(&short.Certificates) },
		func() bool { return halve(&short.Troubles) },
		// An empty list would say that all connections have a post-quantum key exchange.
		func() bool { return len(short.RPC.WithoutPostQuantum) > 1 && halve(&short.RPC.WithoutPostQuantum) },
		func() bool { return halve(&short.Certificates) },
		func() bool { return short.WAN != nil && halve(&short.WAN.OtherKeys) },
		func() bool { return halve(&short.LAN.OtherKeys) },
		func() bool {
			removed := short.ConfiguredCAs != nil || short.LocalCAs != nil
			short.ConfiguredCAs, short.LocalCAs = nil, nil
			return removed
		},
		func() bool { removed := short.Trusts != nil; short.Trusts, short.ClientCAs = nil, nil; return removed },
		func() bool { removed := short.CAListHashes != nil; short.CAListHashes = nil; return removed },
	}
	for {
		var b []byte
		if err := codec.NewEncoderBytes(&b, reportHandle).Encode(&short); err != nil {
			return nil, fmt.Errorf("encryption: encode a report: %w", err)
		}
		if len(b) <= MaxAnswer {
			return b, nil
		}
		short.Cut = true
		// ContainsFunc runs the functions in order, and stops at the first one that has removed something.
		shortened := slices.ContainsFunc(shorten, func(f func() bool) bool { return f() })
		if !shortened {
			return nil, fmt.Errorf("encryption: a report of %d bytes cannot be shortened to %d", len(b), MaxAnswer)
		}
	}
}

// halve drops the second half of a list. It returns false if the list is already empty.
func halve[T any](list *[]T) bool {
	if len(*list) == 0 {
		return false
	}
	*list = slices.Clip((*list)[:len(*list)/2])
	return true
}

// dropIssuers removes the issuers of the certificates. It returns false if there were
// none.
func dropIssuers(list []wire.EncryptionCertificate) (removed bool) {
	for i := range list {
		removed = removed || list[i].Issuer != ""
		list[i].Issuer = ""
	}
	return removed
}

// errReport is returned for an answer that is not a report. Its text does not repeat the
// answer.
var errReport = errors.New("encryption: the response is not a report")

// Decode decodes the answer of another agent. It returns an error if the answer is too
// long or has invalid values.
func Decode(b []byte) (_ *wire.EncryptionReport, err error) {
	defer func() {
		if recover() != nil {
			err = errReport
		}
	}()
	// Only a msgpack map can be a report. A bare value would decode without an error.
	if len(b) == 0 || len(b) > MaxAnswer || !beginsMap(b[0]) {
		return nil, errReport
	}
	var r wire.EncryptionReport
	if codec.NewDecoderBytes(b, reportHandle).Decode(&r) != nil || !isWellFormed(&r) {
		return nil, errReport
	}
	shortenReport(&r, maxText, maxReason, maxCAsInAnswer)
	return &r, nil
}

// beginsMap reports whether a msgpack value with this first byte is a map: fixmap, map 16 or map 32.
func beginsMap(first byte) bool { return first&0xf0 == 0x80 || first == 0xde || first == 0xdf }

// isWellFormed returns whether all postures and fingerprints in the report are well-formed.
func isWellFormed(r *wire.EncryptionReport) bool {
	isMalformed := func(fingerprint string) bool { return !members.IsFingerprint(fingerprint) }
	for _, g := range []*wire.EncryptionGossip{&r.LAN, r.WAN} {
		if g == nil {
			continue
		}
		keyMatchesPosture := (g.Posture == tlsutil.Plain.String()) == (g.Key == "")
		if tlsutil.ParsePosture(g.Posture) == tlsutil.Unknown || !keyMatchesPosture {
			return false
		}
		if slices.ContainsFunc(append(slices.Clone(g.OtherKeys), g.Key), isMalformed) {
			return false
		}
	}
	cas := slices.Concat(r.Trusts, r.ClientCAs, r.ConfiguredCAs, r.LocalCAs, r.CAListHashes, r.OlderCAs, []string{r.CA, r.IssuedBy, r.CAKey})
	if slices.ContainsFunc(cas, isMalformed) {
		return false
	}
	return tlsutil.ParsePosture(r.RPC.Posture) != tlsutil.Unknown
}

// Summary returns what an agent with this report announces in the LAN or the WAN pool.
func Summary(r *wire.EncryptionReport, kind gossip.Kind) members.Encryption {
	g := r.LAN
	if kind == gossip.WAN && r.WAN != nil {
		g = *r.WAN
	}
	t := members.Encryption{
		Gossip: tlsutil.ParsePosture(g.Posture), Key: g.Key, RPC: tlsutil.ParsePosture(r.RPC.Posture), Hostname: r.RPC.VerifyServerHostname,
		PlaintextGossip: IsRecent(g.LastPlaintext), PlaintextRPC: IsRecent(r.RPC.LastPlaintext),
		RefusesGossip: g.VerifyIncoming, RefusesRPC: r.RPC.VerifyIncoming, PlainAPI: len(plainAPI(r)) > 0,
	}
	if p := r.PlainPorts; p != nil {
		t.PortsKnown, t.PlainDNS, t.PlainLocal = true, p.DNS, p.Local
	}
	if c := rpcCertificate(r); c != nil {
		t.Role, t.NotAfter, t.Issued = c.Role, members.Day(c.NotAfter), c.Issued
	}
	return t
}

// plainAPI returns the addresses at which other machines can use plain HTTP.
func plainAPI(r *wire.EncryptionReport) []string {
	var out []string
	for _, l := range r.API {
		if isPlainAPI(l) {
			out = append(out, l.Addr)
		}
	}
	return out
}

// rpcCertificate returns the agent's certificate for RPC, or nil if it has none.
func rpcCertificate(r *wire.EncryptionReport) *wire.EncryptionCertificate {
	for i := range r.Certificates {
		if r.Certificates[i].Kind == "rpc" {
			return &r.Certificates[i]
		}
	}
	return nil
}

// Weaknesses returns the reasons why an agent is not strict, according to its own report.
// The list is empty for a strict agent.
func Weaknesses(r *wire.EncryptionReport) []string {
	var out []string
	pools := []struct {
		name string
		g    *wire.EncryptionGossip
	}{{"gossip", &r.LAN}, {"WAN gossip", r.WAN}}
	for _, p := range pools {
		switch {
		case p.g == nil:
		case p.g.Posture == tlsutil.Plain.String():
			out = append(out, "it has no key for "+p.name+" (encrypt)")
		default:
			if !p.g.VerifyIncoming {
				out = append(out, "it accepts plaintext "+p.name+" (encrypt_verify_incoming)")
			}
			if !p.g.VerifyOutgoing {
				out = append(out, "it sends plaintext "+p.name+" (encrypt_verify_outgoing)")
			}
		}
	}
	if r.RPC.Posture == tlsutil.Plain.String() {
		out = append(out, "it has no certificate for RPC (cert_file)")
	} else {
		if r.RPC.Listens && !r.RPC.VerifyIncoming {
			out = append(out, "it accepts RPC in plaintext (verify_incoming)")
		}
		if !r.RPC.VerifyOutgoing {
			out = append(out, "it calls servers in plaintext (verify_outgoing)")
		}
		if !r.RPC.VerifyServerHostname {
			out = append(out, "it does not verify server names (verify_server_hostname)")
		}
	}
	for _, addr := range plainAPI(r) {
		out = append(out, "it serves plain HTTP to the network at "+addr)
	}
	return out
}

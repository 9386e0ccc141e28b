package encryption

import (
	"fmt"
	"strconv"
	"strings"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// Stats returns the section "encryption" of "lictor info": the postures, the fingerprints of gossip keys, how much
// traffic was accepted and refused, and the Troubles: traffic with peers that has failed because of encryption or identity.
func (p *Parts) Stats() map[string]string {
	settings, r := p.TLS.RPC(), p.Report()
	s := map[string]string{
		"gossip_key":             r.LAN.Key,
		"gossip_other_keys":      strconv.Itoa(len(r.LAN.OtherKeys)),
		"rpc":                    r.RPC.Posture,
		"verify_server_hostname": strconv.FormatBool(settings.VerifyServerHostname),
	}
	number := func(key string, n uint64) { s[key] = strconv.FormatUint(n, 10) }
	pool := func(name string, g *wire.EncryptionGossip) {
		s[name] = g.Posture
		number(name+"_plaintext", g.PlaintextPackets+g.PlaintextStreams)
		number(name+"_encrypted", g.EncryptedPackets+g.EncryptedStreams)
		number(name+"_refused", g.RefusedPlaintext+g.RefusedKey+g.RefusedLabel)
		s[name+"_last_plaintext"] = describeLastSeen(g.LastPlaintext)
	}
	pool("gossip_lan", &r.LAN)
	if r.WAN != nil {
		pool("gossip_wan", r.WAN)
		s["gossip_wan_key"] = r.WAN.Key
	}
	if r.RPC.Listens {
		number("rpc_accepted_plaintext", r.RPC.Accepted.Plaintext)
		number("rpc_accepted_unverified", r.RPC.Accepted.Unverified)
		number("rpc_accepted_verified", r.RPC.Accepted.Verified)
		number("rpc_accepted_refused", r.RPC.Accepted.Refused)
		s["rpc_last_plaintext"] = describeLastSeen(r.RPC.LastPlaintext)
	}
	number("rpc_dialled_plaintext", r.RPC.Dialled.Plaintext)
	number("rpc_dialled_verified", r.RPC.Dialled.Verified)
	number("rpc_dialled_refused", r.RPC.Dialled.Refused)
	for i, t := range r.Troubles {
		s[fmt.Sprintf("trouble_%02d", i+1)] = fmt.Sprintf("%s with %s (%s, %s): %s", t.Traffic,
			strings.TrimSpace(t.Node+" "+t.Peer), describeLastSeen(t.Last), plural.Count(t.Count, "time"), t.Reason)
	}
	if settings.HasCert {
		s["certificate_role"] = settings.CertRole.String()
		s["certificate_expires"] = settings.CertNotAfter.UTC().Format("2006-01-02T15:04:05Z")
	}
	return s
}

func describeLastSeen(s *wire.EncryptionSeen) string {
	if s == nil {
		return "never"
	}
	text := strconv.FormatInt(s.AgoSeconds, 10) + " s ago"
	if s.From != "" {
		text += " from " + s.From
	}
	return text
}

package agent

import (
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"

	"lictor/internal/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// Stats returns the values that "lictor info" shows, by group and name. They include
// fingerprints of gossip keys, but never the keys themselves.
func (a *Agent) Stats() map[string]map[string]string {
	stats := map[string]map[string]string{
		"agent": a.registry.Stats(),
		"build": {
			"lictor":           version.String(),
			"prerelease":       "",
			"revision":         version.Get().Revision,
			"version":          version.Level,
			"version_metadata": "",
		},
		"runtime": {
			"arch":       runtime.GOARCH,
			"cpu_count":  strconv.Itoa(runtime.NumCPU()),
			"goroutines": strconv.Itoa(runtime.NumGoroutine()),
			"max_procs":  strconv.Itoa(runtime.GOMAXPROCS(0)),
			"os":         runtime.GOOS,
			"version":    runtime.Version(),
		},
		"serf_lan":   a.lan.Stats(),
		"encryption": encryptionStats(a.tls.RPC(), a.encryptionReport()),
		"acl":        a.aclStats(),
	}
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 { // -1 only reads the limit
		stats["runtime"]["memory_limit"] = strconv.FormatInt(limit, 10)
	}
	a.reports.AddStats(stats)
	stats["consul"]["acl"] = "disabled"
	if a.cfg.Load().ACL.Enabled {
		stats["consul"]["acl"] = "enabled"
	}
	if a.wan != nil {
		stats["serf_wan"] = a.wan.Stats()
	}
	return stats
}

// encryptionStats returns the postures (levels of encryption, from plain to strict), the fingerprints of gossip keys, how much
// traffic was accepted and refused, and the Troubles: traffic with peers that has failed because of encryption or identity.
func encryptionStats(settings tlsutil.Settings, r *wire.EncryptionReport) map[string]string {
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
		s[name+"_last_plaintext"] = lastSeen(g.LastPlaintext)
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
		s["rpc_last_plaintext"] = lastSeen(r.RPC.LastPlaintext)
	}
	number("rpc_dialled_plaintext", r.RPC.Dialled.Plaintext)
	number("rpc_dialled_verified", r.RPC.Dialled.Verified)
	number("rpc_dialled_refused", r.RPC.Dialled.Refused)
	for i, t := range r.Troubles {
		s[fmt.Sprintf("trouble_%02d", i+1)] = fmt.Sprintf("%s with %s (%s, %s): %s", t.Traffic,
			strings.TrimSpace(t.Node+" "+t.Peer), lastSeen(t.Last), plural.Count(t.Count, "time"), t.Reason)
	}
	if settings.HasCert {
		s["certificate_role"] = settings.CertRole.String()
		s["certificate_expires"] = settings.CertNotAfter.UTC().Format("2006-01-02T15:04:05Z")
	}
	return s
}

func lastSeen(s *wire.EncryptionSeen) string {
	if s == nil {
		return "never"
	}
	text := strconv.FormatInt(s.AgoSeconds, 10) + " s ago"
	if s.From != "" {
		text += " from " + s.From
	}
	return text
}

// aclStats returns the section "acl" of the info command.
func (a *Agent) aclStats() map[string]string {
	c := a.cfg.Load().ACL
	if !c.Enabled {
		return map[string]string{"enabled": "false"}
	}
	stats := map[string]string{"enabled": "true", "mode": c.Mode,
		"default_policy": a.AccessControl().DefaultPolicy, "down_policy": c.DownPolicy}
	a.access.checker.AddStats(stats)
	if items := a.registry.DeadTokens(); len(items) > 0 {
		stats["registrations_with_unknown_tokens"] = strings.Join(items, ", ")
	}
	return stats
}

package telemetry

import (
	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Encryption sets the gauges for an agent's traffic and its postures. A posture says how strictly a protocol requires
// encryption (see tlsutil.Posture); its gauge is 0 for plaintext, and grows with each stricter posture. The package tlsutil
// sets the gauges for the expiry of certificates.
func Encryption(r *wire.EncryptionReport) {
	set := func(v uint64, key ...string) {
		metrics.SetGauge(append([]string{"encryption"}, key...), float32(v))
	}
	setPosture := func(name string, key ...string) {
		posture := max(tlsutil.ParsePosture(name), tlsutil.Plain) // an unknown posture must not look strict
		set(uint64(posture-tlsutil.Plain), append(key, "posture")...)
	}
	setLabeled := func(label, value string, v uint64, key ...string) {
		metrics.SetGaugeWithLabels(append([]string{"encryption"}, key...), float32(v), []metrics.Label{{Name: label, Value: value}})
	}
	setPool := func(name string, g *wire.EncryptionGossip) {
		setPosture(g.Posture, "gossip", name)
		setLabeled("transport", "udp", g.PlaintextPackets, "gossip", name, "plaintext")
		setLabeled("transport", "tcp", g.PlaintextStreams, "gossip", name, "plaintext")
		setLabeled("transport", "udp", g.EncryptedPackets, "gossip", name, "encrypted")
		setLabeled("transport", "tcp", g.EncryptedStreams, "gossip", name, "encrypted")
		setLabeled("reason", "plaintext", g.RefusedPlaintext, "gossip", name, "refused")
		setLabeled("reason", "key", g.RefusedKey, "gossip", name, "refused")
		setLabeled("reason", "label", g.RefusedLabel, "gossip", name, "refused")
		set(g.Probes, "gossip", name, "probes")
	}
	setPool("lan", &r.LAN)
	if r.WAN != nil {
		setPool("wan", r.WAN)
	}
	setPosture(r.RPC.Posture, "rpc")
	set(boolGauge(r.RPC.VerifyServerHostname), "rpc", "verify_server_hostname")
	for name, c := range map[string]wire.EncryptionRPCCount{"accepted": r.RPC.Accepted, "dialled": r.RPC.Dialled} {
		set(c.Plaintext, "rpc", name, "plaintext")
		set(c.Unverified, "rpc", name, "unverified")
		set(c.Verified, "rpc", name, "verified")
		set(c.Refused, "rpc", name, "refused")
	}
	set(r.RPC.Accepted.Probes, "rpc", "accepted", "probes")

	// An API counts as open if other machines can reach one of its listeners.
	var http, https, verifies bool
	for _, l := range r.API {
		if !l.Local {
			http = http || l.Kind == "http"
			https = https || l.Kind == "https"
		}
		verifies = verifies || l.VerifyIncoming
	}
	set(boolGauge(http), "http", "open")
	set(boolGauge(https), "https", "open")
	set(boolGauge(verifies), "https", "verify_incoming")
}

func boolGauge(value bool) uint64 {
	if value {
		return 1
	}
	return 0
}

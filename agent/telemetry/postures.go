package telemetry

import (
	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Encryption sets the gauges for an agent's posture and traffic. The package tlsutil sets
// those for the expiry of certificates.
func Encryption(r *wire.EncryptionReport) {
	set := func(v uint64, key ...string) {
		metrics.SetGauge(append([]string{"encryption"}, key...), float32(v))
	}
	posture := func(name string, key ...string) {
		set(uint64(tlsutil.ParsePosture(name)-tlsutil.Plain), append(key, "posture")...)
	}
	by := func(label, value string, v uint64, key ...string) {
		metrics.SetGaugeWithLabels(append([]string{"encryption"}, key...), float32(v), []metrics.Label{{Name: label, Value: value}})
	}
	pool := func(name string, g *wire.EncryptionGossip) {
		posture(g.Posture, "gossip", name)
		by("transport", "udp", g.PlaintextPackets, "gossip", name, "plaintext")
		by("transport", "tcp", g.PlaintextStreams, "gossip", name, "plaintext")
		by("transport", "udp", g.EncryptedPackets, "gossip", name, "encrypted")
		by("transport", "tcp", g.EncryptedStreams, "gossip", name, "encrypted")
		by("reason", "plaintext", g.RefusedPlaintext, "gossip", name, "refused")
		by("reason", "key", g.RefusedKey, "gossip", name, "refused")
		by("reason", "label", g.RefusedLabel, "gossip", name, "refused")
		set(g.Probes, "gossip", name, "probes")
	}
	pool("lan", &r.LAN)
	if r.WAN != nil {
		pool("wan", r.WAN)
	}
	posture(r.RPC.Posture, "rpc")
	set(boolGauge(r.RPC.VerifyServerHostname), "rpc", "verify_server_hostname")
	for name, c := range map[string]wire.EncryptionRPCCount{"accepted": r.RPC.Accepted, "dialled": r.RPC.Dialled} {
		set(c.Plaintext, "rpc", name, "plaintext")
		set(c.Unverified, "rpc", name, "unverified")
		set(c.Verified, "rpc", name, "verified")
		set(c.Refused, "rpc", name, "refused")
	}
	set(r.RPC.Accepted.Probes, "rpc", "accepted", "probes")

	var http, https, verifies bool
	for _, l := range r.API {
		http = http || l.Kind == "http" && !l.Local
		https = https || l.Kind == "https" && !l.Local
		verifies = verifies || l.VerifyIncoming
	}
	set(boolGauge(http), "http", "open")
	set(boolGauge(https), "https", "open")
	set(boolGauge(verifies), "https", "verify_incoming")
}

func boolGauge(is bool) uint64 {
	if is {
		return 1
	}
	return 0
}

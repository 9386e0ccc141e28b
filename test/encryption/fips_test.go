package encryption

import (
	"testing"

	"lictor/test/harness/expect"

	"lictor/test/harness"
)

// Agents with fips140=only encrypt gossip and RPC, also with an agent in another mode, and say which module they have.
func TestFIPSOnly(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1, c2, other := c.AddServer("s1"), c.AddClient("c2"), c.AddClient("other")
	s1.Env(expect.FIPSOnly)
	c2.Env(expect.FIPSOnly)
	other.Env("GODEBUG=fips140=off")
	harness.Must(t, c.Strict(harness.MustCA(t, "CA"), harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": -1}}))
	harness.Must(t, c.StartAll())
	harness.Await(t, "RPC in the same mode", c2.RPC)
	harness.Await(t, "RPC from another mode", other.RPC)
	harness.WantLog(t, s1, 0, `Cryptography: Go Cryptographic Module .*, FIPS 140-3 mode only`)
	harness.AwaitEncryptionStatus(t, c2, 0, "FIPS 140-3 mode only: 2 (c2, s1).", "Agents that report no FIPS 140-3 mode: 1 (other).",
		"Everything is strict.")
}

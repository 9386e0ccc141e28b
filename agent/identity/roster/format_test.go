package roster_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
)

// Clusters have stored data like that in testdata, so do not change those files to make a test pass. In statements.json, a member has
// followed statement 3 without a proof. chain.json has statements 3 to 5, each signed by two of three servers.

func readStoredTrust(t *testing.T) roster.Trust {
	t.Helper()
	trust := roster.DecodeTrust(must(os.ReadFile("testdata/statements.json")))
	if trust.Current == nil || len(trust.Forks) != 1 {
		t.Fatalf("got %+v, want a current statement and one fork", trust.Known())
	}
	return trust
}

func readStoredChain(t *testing.T) (chain []wire.SignedStatement) {
	t.Helper()
	if err := json.Unmarshal(must(os.ReadFile("testdata/chain.json")), &chain); err != nil {
		t.Fatal(err)
	}
	return chain
}

func TestStoredTrustLosesNoField(t *testing.T) {
	trust := readStoredTrust(t)
	expect(t, "the file", string(trust.Encode()), string(must(os.ReadFile("testdata/statements.json"))))
	expect(t, "the hash before the fork", trust.Forks[0].At.Hash, trust.Current.Previous)
	expect(t, "the hash after the fork", trust.Current.Hash, trust.Forks[0].Took)
	for _, s := range list(trust.Forks[0].At, trust.Current) {
		expect(t, "the fields", string(must(json.Marshal(s.Statement))), s.Text)
		expect(t, "the fingerprint of the CA", roster.Fingerprints(s.CAs), list(s.Signer))
	}
}

func TestStoredChainIsProven(t *testing.T) {
	for _, tc := range []struct {
		name   string
		change func(last *wire.SignedStatement)
		want   uint64
	}{
		{"unchanged", func(*wire.SignedStatement) {}, 5},
		{"a changed byte in the text", func(last *wire.SignedStatement) { last.Text = strings.Replace(last.Text, ":8300", ":8301", 1) }, 4},
		{"a changed byte in each signature", func(last *wire.SignedStatement) {
			for _, signature := range last.Signatures {
				signature[len(signature)-1] ^= 1
			}
		}, 4},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chain := readStoredChain(t)
			tc.change(&chain[len(chain)-1])
			got, wasMisled := readStoredTrust(t).Follow(fromAnybody(chain...))
			expect(t, "number", got.Current.Number, tc.want)
			expect(t, "forks", len(got.Forks), 0)
			expect(t, "wasMisled", wasMisled, false)
		})
	}
}

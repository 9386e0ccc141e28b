package roster_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// Clusters have stored data like that in testdata, so do not change those files to make a test pass. In statements.json, a member has
// followed statement 3 without a proof. chain.json has statements 3 to 5, each signed by two of three servers.

func readStoredTrust(t *testing.T) *roster.Statement {
	t.Helper()
	s := roster.DecodeTrust(must(os.ReadFile("testdata/statements.json")))
	if s.Ref().Number != 3 {
		t.Fatalf("got %+v, want statement 3", s.Ref())
	}
	return s
}

func readStoredChain(t *testing.T) (chain []wire.SignedStatement) {
	t.Helper()
	if err := json.Unmarshal(must(os.ReadFile("testdata/chain.json")), &chain); err != nil {
		t.Fatal(err)
	}
	return chain
}

// The file has a fork, as earlier builds have stored them. Only its current statement counts, and it is written back unchanged.
func TestStoredTrustLosesNoField(t *testing.T) {
	s := readStoredTrust(t)
	var before, after struct{ Current string }
	must(0, json.Unmarshal(must(os.ReadFile("testdata/statements.json")), &before))
	must(0, json.Unmarshal(roster.EncodeTrust(s), &after))
	expect(t, "the file", after, before)
	expect(t, "the fields", string(must(json.Marshal(s.Statement))), s.Text)
	expect(t, "the fingerprint of the CA", roster.Fingerprints(s.CAs), list(s.Signer))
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
			expect(t, "number", roster.Follow(readStoredTrust(t), fromAnybody(chain...)).Number, tc.want)
		})
	}
}

func TestStatementAfterARollback(t *testing.T) {
	const text = `{"Chain":"fixed","Number":9,"Previous":"2","CAs":"","Signer":"","Branch":"b","Jumps":[{"From":2,"To":9,"LostBranch":"a"}]}`
	expect(t, "the fields", string(must(json.Marshal(must(roster.Parse(text)).Statement))), text)
}

// A signed statement has these fields too. Agents of all releases must compute the same hash of its revocations.
func TestStatementWithRevocations(t *testing.T) {
	const text = `{"Chain":"fixed","Number":7,"Previous":"6","CAs":"","Signer":"","GossipKey":"c","OldGossipKeys":["a","b"],` +
		`"RemovedGossipKeys":["a"],"Revocations":"f0ff19a38a0d5f1302678da65d65232db6d88b92e909dda060037913741a451c","RevokedTokens":["t"]}`
	s := must(roster.Parse(text))
	expect(t, "the fields", string(must(json.Marshal(s.Statement))), text)
	revocations := list(
		&wire.Revocation{Node: "Web", Time: time.Unix(5, 0), Keys: list("b", "a")}, &wire.Revocation{Node: "db", Time: time.Unix(6, 0)},
	)
	expect(t, "the hash", roster.HashOfRevocations(revocations), s.Revocations)
}

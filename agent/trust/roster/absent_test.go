package roster_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Each letter is a server, and x and y are stolen. A history has the statements, the oldest first, each as "servers/signers".
func TestQuorumWithThief(t *testing.T) {
	t.Parallel()
	idOf := func(server rune) string { return tlsutil.KeyID([]byte{byte(server)}) }
	for name, test := range map[string]struct {
		history           string
		expected, retired string // the absent servers
		want              string
	}{
		"all servers run":                      {history: "abx/ ab/ab"},
		"one of three is off, and was removed": {history: "abx/ ax/ax a/a", expected: "b", want: "b"},
		"one of three is off, and stays":       {history: "abx/ ab/a", expected: "b", want: "b"},
		"it fails after the thief's removal":   {history: "abx/ ab/ab", expected: "b"},
		"it has come back since":               {history: "abx/ ax/ax a/a ab/a", expected: "b"},
		"the thief is not a server":            {history: "abc/ ac/ac", expected: "b"},
		"one of four is off":                   {history: "abcx/ acx/acx ac/ac", expected: "b"},
		"one of five is off":                   {history: "abcdx/ acdx/acdx acd/acd", expected: "b"},
		"two of five are off":                  {history: "abcdx/ acdx/adx adx/adx ad/ad", expected: "bc", want: "bc"},
		"one of five, and two are stolen":      {history: "abcxy/ acxy/acxy acx/acx ac/ac", expected: "b", want: "b"},
		"it has seen the cluster grow":         {history: "x/ bx/x abx/bx abcx/abx abcdx/abcx abcd/acd", expected: "b"},
		"the cluster has grown without it":     {history: "abx/ abcx/ax abcdx/acx abcd/acd", expected: "b", want: "b"},
		"it has joined last":                   {history: "ax/ acx/ax acdx/acx abcdx/acdx abcd/acd", expected: "b"},
		"it was replaced":                      {history: "abx/ ax/ax acx/ax ac/ac", retired: "b"},
		"it was given up, and has no proof":    {history: "abx/ ax/ax a/a", retired: "b", want: "b"},
		"peers.json has left both out":         {history: "abx/ a/a a/a", retired: "b", want: "b"},
		"no statement lists it":                {history: "ax/ a/a", expected: "b"},
		"there are no statements":              {expected: "b"},
	} {
		var published []wire.SignedStatement
		for i, step := range strings.Fields(test.history) {
			servers, signers, _ := strings.Cut(step, "/")
			s, signed := wire.Statement{Number: uint64(i + 1)}, wire.SignedStatement{Signatures: map[string][]byte{}}
			for _, server := range servers {
				s.Servers = append(s.Servers, wire.StatementServer{Key: []byte{byte(server)}})
			}
			for _, server := range signers {
				signed.Signatures[idOf(server)] = []byte("signature")
			}
			text, err := json.Marshal(s)
			if err != nil {
				t.Fatal(err)
			}
			signed.Text = string(text)
			published = slices.Insert(published, 0, signed)
		}
		var absent []roster.AbsentServer
		for _, server := range test.expected + test.retired {
			absent = append(absent, roster.AbsentServer{Key: idOf(server), IsExpected: strings.ContainsRune(test.expected, server)})
		}
		keys, got := roster.QuorumWithThief(published, []string{idOf('x'), idOf('y')}, absent), ""
		for _, server := range "abcdxy" {
			if slices.Contains(keys, idOf(server)) {
				got += string(server)
			}
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

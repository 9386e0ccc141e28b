package data

import (
	"testing"

	"lictor/rpc/wire"
)

// Over RPC, a tag can have any bytes.
func TestQueriesThatDifferInInvalidUTF8(t *testing.T) {
	tagged := func(tag string) *wire.PreparedQuery {
		return &wire.PreparedQuery{Service: wire.ServiceQuery{Service: "web", Tags: []string{tag}}}
	}
	for tag, want := range map[string]bool{"\xff": true, "\xfe": false} {
		if got := returnsTheSame(tagged("\xff"), tagged(tag)); got != want {
			t.Errorf("with the tag %q: %t, want %t", tag, got, want)
		}
	}
}

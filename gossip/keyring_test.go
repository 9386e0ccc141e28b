package gossip

import (
	"bytes"
	"encoding/base64"
	"testing"
)

func TestKeyFinder(t *testing.T) {
	simulate(t, func(t *testing.T) {
		encode := base64.StdEncoding.EncodeToString
		extraKey, unknownKey := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
		ca, _ := config("a", keyA)
		cb, _ := config("b", keyB)
		find := KeyFinder(encode(extraKey), open(t, ca), nil, open(t, cb))
		for name, row := range map[string]struct{ text, want string }{
			"key of the first pool": {Fingerprint(keyA), encode(keyA)},
			"key of the last pool":  {Fingerprint(keyB), encode(keyB)},
			"extra key":             {Fingerprint(extraKey), encode(extraKey)},
			"unknown key":           {Fingerprint(unknownKey), Fingerprint(unknownKey)},
			"no fingerprint":        {encode(keyA), encode(keyA)},
		} {
			if got := find(row.text); got != row.want {
				t.Errorf("%s: %q, want %q", name, got, row.want)
			}
		}
	})
}

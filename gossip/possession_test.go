package gossip

import (
	"encoding/base64"
	"testing"
)

func TestKeyName(t *testing.T) {
	key := base64.StdEncoding.EncodeToString(keyA)
	name := KeyName(key)
	for text, want := range map[string]string{key: Fingerprint(keyA), name: name, "": "unreadable key", "c2hvcnQ=": "unreadable key", "no key": "unreadable key"} {
		if got := KeyName(text); got != want {
			t.Errorf("the name of %q is %q, want %q", text, got, want)
		}
	}
}

// Only a member that can read a ping under the primary key counts as having it, whatever else it accepts.
func TestHasKey(t *testing.T) {
	for name, row := range map[string]struct {
		key, askerKey []byte
		strict, has   bool
	}{
		"the same key":                     {keyA, keyA, true, true},
		"the same key, sends plaintext":    {keyA, keyA, false, true},
		"another key":                      {keyB, keyA, true, false},
		"another key, accepts plaintext":   {keyB, keyA, false, false},
		"no key":                           {nil, keyA, false, false},
		"the one who asks has none either": {nil, nil, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				c, _ := config("member", row.key)
				c.Keyring.VerifyIncoming, c.Keyring.VerifyOutgoing = row.strict, row.strict
				asker, _ := config("asker", row.askerKey)
				if got := open(t, asker).HasKey(t.Context(), memberOf(open(t, c))); got != row.has {
					t.Errorf("got %t", got)
				}
			})
		})
	}
}

package access

import (
	"bytes"
	"encoding/json"
	"testing"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// Whatever a client sends as a token, the servers get it as it is, or nothing.
func FuzzTokenBody(f *testing.F) {
	for _, s := range []string{`{}`, `{"Policies":[{"Name":"a"}]}`, `{"ExpirationTTL":1}`, `{"ExpirationTTL":"-1s"}`, `{"Hash":"x"}`, `{"accessorid":"A"}`, `[]`, `null`, `{"Namespace":null}`} {
		f.Add([]byte(s))
	}
	decodeToken := func(b []byte) (*wire.ACLToken, error) {
		var body tokenBody
		return &body.ACLToken, handler.Unmarshal(b, &body)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := decodeToken(b)
		if err != nil {
			return
		}
		again, err := json.Marshal(got)
		if err != nil {
			return // such as a year that JSON cannot write
		}
		same, err := decodeToken(again)
		if err != nil {
			t.Fatalf("%s became %s: %v", b, again, err)
		}
		if third, _ := json.Marshal(same); !bytes.Equal(again, third) {
			t.Errorf("%s became %s, then %s", b, again, third)
		}
	})
}

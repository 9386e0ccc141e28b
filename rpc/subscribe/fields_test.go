package subscribe_test

import (
	"testing"

	"lictor/rpc/subscribe"
)

// Each field of Consul's request is decoded, or has the reason why it cannot change the answer.
func TestFieldsOfConsulAreDecoded(t *testing.T) {
	const oneNamespace = "there is one namespace and one partition"
	for name, tc := range map[string]struct {
		message string
		want    subscribe.Request
		reason  string
	}{
		"Topic":                  {"\x08\x02", subscribe.Request{Topic: 2}, ""},
		"Key":                    {"\x12\x01x", subscribe.Request{Key: "x"}, ""},
		"Token":                  {"\x1a\x01x", subscribe.Request{Token: "x"}, ""},
		"Index":                  {"\x20\x07", subscribe.Request{Index: 7}, ""},
		"Datacenter":             {"\x2a\x01x", subscribe.Request{Datacenter: "x"}, ""},
		"Namespace":              {"\x32\x01x", subscribe.Request{}, oneNamespace},
		"Partition":              {"\x3a\x01x", subscribe.Request{}, oneNamespace},
		"PeerName":               {"\x42\x01x", subscribe.Request{Peer: "x"}, ""},
		"WildcardSubject":        {"\x48\x01", subscribe.Request{}, "the request has no Key then, so the server refuses it"},
		"NamedSubject.Key":       {"\x52\x03\x0a\x01x", subscribe.Request{Key: "x"}, ""},
		"NamedSubject.Namespace": {"\x52\x03\x12\x01x", subscribe.Request{}, oneNamespace},
		"NamedSubject.Partition": {"\x52\x03\x1a\x01x", subscribe.Request{}, oneNamespace},
		"NamedSubject.PeerName":  {"\x52\x03\x22\x01x", subscribe.Request{Peer: "x"}, ""},
	} {
		got, err := subscribe.DecodeRequest([]byte(tc.message))
		if err != nil || *got != tc.want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
		if dropped := tc.want == (subscribe.Request{}); dropped != (tc.reason != "") {
			t.Errorf("%s: dropped is %t, and the reason is %q", name, dropped, tc.reason)
		}
	}
}

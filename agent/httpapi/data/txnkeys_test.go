package data

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
)

// usualTxnBodies are bodies that scanKeyOps must read.
func usualTxnBodies() []string {
	ofClientModule, _ := json.Marshal(api.TxnOps{
		{KV: &api.KVTxnOp{Verb: api.KVLock, Key: "größe/a b", Value: []byte("\xff\xfe?"), Flags: math.MaxUint64, Session: "s"}},
		{KV: &api.KVTxnOp{Verb: api.KVDeleteCAS, Key: "a", Index: 10}},
	})
	return []string{
		string(ofClientModule),
		`[{"KV":{"Verb":"set","Key":"","Value":""}}]`,
		" [\r\n\t{ \"KV\" : { \"Verb\": \"get\", \"Flags\" : 0 } } , {\"KV\": {\"Key\": \"b\"}} ]\n",
		`[{"KV":{"Key":"a","Flags":1},"KV":{"Key":"b","Key":"c","Value":"YQ==","Value":null}}]`,
	}
}

// scansAsItDecodes reports whether scanKeyOps reads a body. It fails if decodeOps has another result.
func scansAsItDecodes(t *testing.T, body string) bool {
	t.Helper()
	got := scanKeyOps([]byte(body))
	if got == nil {
		return false
	}
	if want, err := decodeOps([]byte(body)); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%q is scanned, and decodeOps has another result: %v", body, err)
	}
	return true
}

func TestScanningAndDecodingOperationsAgree(t *testing.T) {
	t.Parallel()
	pieces := slices.Concat(strings.Split("{}[],:\"\\ 019-+.eE=\n\x00\x7f\xff", ""), []string{
		"", "null", `\"`, `\u0041`, "\ufeff", `"KV":null,`, `,"KV":null`, `,"Node":{}`, `,"key":"x"`, `,"ModifyIndex":1`, `,"Index":null`, `,{}`,
	})
	r := rand.New(rand.NewPCG(1, 2))
	for _, body := range usualTxnBodies() {
		if !scansAsItDecodes(t, body) {
			t.Errorf("%s is not scanned", body)
		}
		for at := range len(body) + 1 {
			scansAsItDecodes(t, body[:at])
			for _, piece := range pieces {
				scansAsItDecodes(t, body[:at]+piece+body[min(at+r.IntN(2), len(body)):])
			}
		}
	}
	for _, n := range []int{maxTxnOps, maxTxnOps + 1} {
		body := "[" + strings.Repeat(`,{"KV":{"Key":"a"}}`, n)[1:] + "]"
		if scansAsItDecodes(t, body) != (n <= maxTxnOps) {
			t.Errorf("%d operations, and the limit is %d", n, maxTxnOps)
		}
	}
}

func FuzzScanKeyOps(f *testing.F) {
	for _, body := range usualTxnBodies() {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) { scansAsItDecodes(t, body) })
}

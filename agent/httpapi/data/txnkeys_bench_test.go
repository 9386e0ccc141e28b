//go:build unix

package data

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness/expect"
)

// usualTxn returns a transaction that sets 64 keys to values of 100 bytes, as Consul's client library writes it.
func usualTxn(b *testing.B) []byte {
	var ops api.TxnOps
	for i := range 64 {
		ops = append(ops, &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVSet, Key: fmt.Sprintf("app/config/%04d", i), Value: make([]byte, 100)}})
	}
	body, err := json.Marshal(ops)
	if err != nil {
		b.Fatal(err)
	}
	return body
}

// BenchmarkKVFastPathTxn measures what scanKeyOps saves.
func BenchmarkKVFastPathTxn(b *testing.B) {
	body := usualTxn(b)
	expect.MeasureCPU(b, func() {
		if scanKeyOps(body) == nil {
			b.Fatal("the fast path does not read the body")
		}
	})
}

func BenchmarkKVFastPathTxnFloor(b *testing.B) {
	body := usualTxn(b)
	expect.MeasureCPU(b, func() {
		_, err := decodeOps(body)
		if err != nil {
			b.Fatal(err)
		}
	})
}

//go:build unix

package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/agent/telemetry"
	"lictor/test/harness/expect"
)

// BenchmarkBodies measures requests that programs send all the time, as client libraries write them.
func BenchmarkBodies(b *testing.B) {
	a, err := New(Config{Backend: agreeing(b), Metrics: &telemetry.Memory{}})
	if err != nil {
		b.Fatal(err)
	}
	for _, bm := range []struct{ name, path, body string }{
		{"service", "/v1/agent/service/register", `{"ID":"web-1","Name":"web","Tags":["v1","http"],"Port":8080,"Address":"10.0.0.7","Meta":{"version":"1.2.3","team":"a"},
			"EnableTagOverride":false,"Weights":{"Passing":1,"Warning":1},"Checks":[{"HTTP":"http://10.0.0.7:8080/health","Interval":"10s","Timeout":"1s"},{"TCP":"10.0.0.7:8080","Interval":"10s"}]}`},
		{"catalog", "/v1/catalog/register", `{"ID":"40e4a748-2192-161a-0510-9bf59fe950b5","Node":"n1","Address":"10.0.0.7","TaggedAddresses":{"lan":"10.0.0.7","wan":"10.0.0.7"},"NodeMeta":{"external":"true"},
			"Service":{"ID":"web-1","Service":"web","Tags":["v1"],"Address":"10.0.0.7","Port":8080,"Meta":{"version":"1.2.3"}},
			"Check":{"Node":"n1","CheckID":"service:web-1","Name":"web","Status":"passing","ServiceID":"web-1","Definition":{"TCP":"10.0.0.7:8080","Interval":"10s"}}}`},
		{"txn", "/v1/txn", "[" + strings.Repeat(`{"KV":{"Verb":"set","Key":"app/config/name","Value":"`+strings.Repeat("dGVzdGRhdGE=", 1)+`","Flags":0}},`, 63) + `{"KV":{"Verb":"set","Key":"last","Value":"eA=="}}]`},
		{"txn-large", "/v1/txn", `[{"KV":{"Verb":"set","Key":"large","Value":"` + strings.Repeat("dGVzdGRhdGFz", 30000) + `"}}]`},
	} {
		b.Run(bm.name, func(b *testing.B) {
			b.ReportAllocs()
			expect.MeasureCPU(b, func() {
				w := httptest.NewRecorder()
				a.serveHTTP(w, httptest.NewRequest("PUT", bm.path, strings.NewReader(bm.body)))
				if w.Code != http.StatusOK {
					b.Fatal(w.Body)
				}
			})
		})
	}
}

package httpapi

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// Clients tell null from {}, [] and a missing key. This is how a Consul agent shows its services, which
// differs from the catalog.
func TestEmptyPartsOfServicesOfTheAgent(t *testing.T) {
	_, addr := serve(t, Config{}, false)
	golden{"PUT", "/v1/agent/service/register", `{"Name":"api","Port":9000}`, 200, "-"}.check(t, addr)
	golden{"PUT", "/v1/agent/service/register", `{"Name":"px","Kind":"connect-proxy","Proxy":{"DestinationServiceName":"api","Upstreams":[{"DestinationName":"db","LocalBindPort":1}]}}`, 200, "-"}.check(t, addr)
	golden{"GET", "/v1/agent/services", "", 200, `{"api":{"ID":"api","Service":"api","Tags":[],"Meta":{},"Port":9000,"Address":"","Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,"Datacenter":"dc1"},` +
		`"px":{"Kind":"connect-proxy","ID":"px","Service":"px","Tags":[],"Meta":{},"Port":0,"Address":"","Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,` +
		`"Proxy":{"DestinationServiceName":"api","Upstreams":[{"DestinationName":"db","LocalBindPort":1,"MeshGateway":{}}],"MeshGateway":{},"Expose":{}},"Datacenter":"dc1"}}`}.check(t, addr)
}

func TestServicesOfTheAgent(t *testing.T) {
	_, addr := serve(t, Config{}, false)
	golden{"PUT", "/v1/agent/service/register?replace-existing-checks", `{"ID":"w1","Name":"web","Port":80,"Tags":["x"],"Check":{"CheckID":"ttl","TTL":"1m"}}`, 200, "-"}.check(t, addr)
	for filter, want := range map[string]string{
		`Service == "web"`: `"w1"`, `"y" in Tags`: "{}", `Port == 80 and Meta is empty`: `"w1"`, `"version" not in Meta`: `"w1"`,
		`TaggedAddresses.wan.Port == 80`: "{}", `TaggedAddresses.wan.Address != "10.0.0.1"`: `"w1"`,
	} {
		answerHas(t, addr, "GET /v1/agent/services?filter="+url.QueryEscape(filter), http.StatusOK, "{"+strings.TrimPrefix(want, "{"))
	}
	answerHas(t, addr, "GET /v1/agent/checks?filter=Type==ttl", http.StatusOK, `{"ttl":`, `"Status":"critical"`, `"ServiceID":"w1"`)
	for _, row := range []struct{ path, body, want string }{
		{"check/update/ttl", `{"Status":"warning"}`, "warning"},
		{"check/pass/ttl", "", "passing"},
		{"service/maintenance/w1?enable=true&reason=why", "", "maintenance"},
		{"service/maintenance/w1?enable=false", "", "passing"},
		{"maintenance?enable=true&reason=why", "", "maintenance"},
		{"maintenance?enable=false", "", "passing"},
		{"check/warn/ttl", "", "warning"},
		{"check/fail/ttl", "", "critical"},
	} {
		golden{"PUT", "/v1/agent/" + row.path, row.body, 200, "-"}.check(t, addr)
		code := map[string]int{"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}[row.want]
		for _, which := range []string{"id/w1", "name/web"} {
			answerHas(t, addr, "GET /v1/agent/health/service/"+which, code, `{"AggregatedStatus":"`+row.want+`","Service":{"ID":"w1","Service":"web"`, `"CheckID":"ttl"`)
		}
	}
	hash := golden{"GET", "/v1/agent/service/w1", "", 200, ""}.check(t, addr).Get("X-Consul-ContentHash")
	answerHas(t, addr, "GET /v1/agent/service/w1?wait=1ms&hash="+hash, http.StatusOK, `"ContentHash":"`+hash+`"`) // a wait that ends
}

func TestWeightsOfARegistration(t *testing.T) {
	_, addr := serve(t, Config{}, false)
	for sent, want := range map[string]string{
		`null`:                         `{"Passing":1,"Warning":1}`,
		`{"Passing":5}`:                `{"Passing":5,"Warning":0}`,
		`{"passing":5,"warning":null}`: `{"Passing":5,"Warning":0}`,
		`{"Passing":5,"Warning":2}`:    `{"Passing":5,"Warning":2}`,
		// Consul refuses weights without Passing.
		`{}`:            `{"Passing":1,"Warning":1}`,
		`{"Warning":3}`: `{"Passing":1,"Warning":3}`,
	} {
		golden{"PUT", "/v1/agent/service/register", `{"Name":"web","Weights":` + sent + `}`, 200, "-"}.check(t, addr)
		answerHas(t, addr, "GET /v1/agent/service/web", http.StatusOK, `"Weights":`+want)
	}
}

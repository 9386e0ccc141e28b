package api

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

// Programs that are written for a service mesh find the native instances, through a server and through a client agent.
func TestWithoutAMesh(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	server, client := c.AddServer("s1"), c.AddClient("c1")
	steady(server, client)
	server.Set(map[string]any{"bootstrap": true, "default_intention_policy": "deny"})
	start(t, c, nil)
	e := &env{Client: connect(t, client), agent: client}
	e.ready(t, 2)

	register := func(address string, native bool, status string) {
		_, err := e.Catalog().Register(&api.CatalogRegistration{
			Node: "n" + address, Address: "192.0.2." + address, Check: &api.AgentCheck{Name: "up", CheckID: "up", Status: status},
			Service: &api.AgentService{Service: "web", Tags: []string{"t" + address}, Connect: &api.AgentServiceConnect{Native: native}},
		}, nil)
		harness.Must(t, err)
	}
	register("1", true, api.HealthPassing)
	register("2", false, api.HealthPassing)
	register("3", true, api.HealthCritical)
	for name, native := range map[string]bool{"all": false, "native": true} {
		_, _, err := e.PreparedQuery().Create(&api.PreparedQueryDefinition{Name: name, Service: api.ServiceQuery{Service: "web", Connect: native}}, nil)
		harness.Must(t, err)
	}
	expectInstances := func(want map[string]string) {
		t.Helper()
		for question, want := range want {
			for _, a := range []*harness.Agent{server, client} {
				harness.Await(t, question+" at "+a.Name, func() error {
					if got, err := instancesAt(a, question); err != nil || got != want {
						return fmt.Errorf("got %q, want %q: %v", got, want, err)
					}
					return nil
				})
			}
		}
	}
	expectInstances(map[string]string{
		"/v1/health/service/web":                          "123",
		"/v1/health/service/web?cached":                   "123",
		"/v1/health/connect/web":                          "13",
		"/v1/health/connect/WEB?cached":                   "13",
		"/v1/health/connect/web?cached":                   "13",
		"/v1/health/connect/web?index=1":                  "13",
		"/v1/health/connect/web?passing":                  "1",
		"/v1/health/connect/web?tag=t3":                   "13",
		"/v1/health/connect/web?filter=Node.Node+!%3D+n1": "3",
		"/v1/health/connect/none":                         "",
		"/v1/catalog/service/web?cached":                  "123",
		"/v1/catalog/connect/web":                         "13",
		"/v1/catalog/connect/web?cached":                  "13",
		"/v1/catalog/connect/web?tag=t2":                  "13",
		"/v1/query/all/execute":                           "12",
		"/v1/query/all/execute?connect=true":              "1",
		"/v1/query/native/execute":                        "1",
		"web.service.consul.":                             "12",
		"web.connect.consul.":                             "1",
		"web.connect.dc1.consul.":                         "1",
		"native.query.consul.":                            "1",
		"web.ingress.consul.":                             "",
	})
	register("1", false, api.HealthPassing)
	register("2", true, api.HealthPassing)
	expectInstances(map[string]string{"/v1/health/connect/web?cached": "23", "/v1/catalog/connect/web?cached": "23", "web.connect.consul.": "2"})

	for path, want := range map[string]string{
		"peerings": "[]", "exported-services": "[]", "imported-services": "[]", "health/ingress/web": "[]", "catalog/gateway-services/web": "[]",
		"internal/ui/gateway-services-nodes/web": "[]", "internal/ui/gateway-intentions/web": "[]", "peerings?filter=Name+%3D%3D+a": "[]",
		"internal/federation-states/mesh-gateways": "{}",
	} {
		if got, err := client.Get("/v1/" + path); err != nil || strings.TrimSpace(string(got)) != want {
			t.Errorf("%s: %s, %v; want %s", path, got, err, want)
		}
	}
	// Without an index, a program that watches such a list would ask without a pause.
	if _, meta, err := e.Peerings().List(t.Context(), nil); err != nil || meta.LastIndex == 0 {
		t.Errorf("the list of peerings: %+v, %v", meta, err)
	}
	if peering, _, err := e.Peerings().Read(t.Context(), "other", nil); peering != nil || err != nil {
		t.Errorf("a peering that does not exist: %v, %v", peering, err)
	}

	if allowed, _, err := e.Connect().IntentionCheck(&api.IntentionCheck{Source: "a", Destination: "web"}, nil); allowed || err != nil {
		t.Errorf("default_intention_policy is deny, and the check of an intention gives %t, %v", allowed, err)
	}

	for _, request := range []string{
		"POST agent/connect/authorize", "GET discovery-chain/web", "POST discovery-chain/web", "PUT connect/ca/configuration",
		"POST peering/token", "POST peering/establish", "GET peering/other", "DELETE peering/other", "PUT internal/service-virtual-ip",
		"GET internal/federation-states", "GET internal/federation-state/dc1", "GET internal/ui/service-topology/web",
		"GET internal/ui/exported-services", "GET internal/ui/metrics-proxy/api", "PUT config", "POST connect/intentions",
	} {
		method, path, _ := strings.Cut(request, " ")
		if _, err := client.Do(method, "/v1/"+path, nil); err == nil || !strings.Contains(err.Error(), "Lictor has no service mesh") {
			t.Errorf("%s: %v", request, err)
		}
	}
}

// instancesAt asks an agent for a path of the HTTP API, or for a DNS name. It returns the last digits of the addresses in the response.
func instancesAt(a *harness.Agent, question string) (string, error) {
	var response string
	if strings.HasPrefix(question, "/") {
		body, err := a.Do(http.MethodGet, question, nil)
		if err != nil {
			return "", err
		}
		response = string(body)
	} else {
		m, err := dns.Exchange(new(dns.Msg).SetQuestion(question, dns.TypeA), a.IP+":8600")
		if err != nil {
			return "", err
		}
		response = fmt.Sprint(m.Answer)
	}
	var digits []string
	for _, match := range regexp.MustCompile(`192\.0\.2\.(\d)`).FindAllStringSubmatch(response, -1) {
		digits = append(digits, match[1])
	}
	slices.Sort(digits)
	return strings.Join(slices.Compact(digits), ""), nil
}

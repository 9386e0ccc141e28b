package random_test

import (
	"fmt"
	"net/http"
	"testing"

	"lictor/test/consul"
)

// TestRegistrations compares the weights and the tagged addresses that a service has after each kind of registration.
func TestRegistrations(t *testing.T) {
	t.Parallel()
	var inFile []any
	for i, weights := range []object{{}, {"passing": 5}, {"warning": 3}, {"passing": 5, "warning": 0}} {
		inFile = append(inFile, object{"name": fmt.Sprint("file", i), "weights": weights})
	}
	z := &zone{pair: newPair(t, object{"services": inFile}, registrationReasons)}
	z.rounds(100, func() {
		z.addresses = nil
		service := func(nameKey string) object {
			return object{
				"ID": "web", nameKey: "web", "Port": 80, "Address": pick(z.dice, "", "web.example.test", z.address(false), z.address(true)),
				"Weights": randomWeights(z.dice), "TaggedAddresses": z.serviceTags(some(z.dice, addressTags...)),
			}
		}
		const inCatalog = "/v1/catalog/node/n1"
		z.register(put("/v1/catalog/register", object{"Node": "n1", "Address": "198.51.100.1", "Service": service("Service")}), inCatalog)
		z.register(put("/v1/txn", []object{{"Service": object{"Verb": "set", "Node": "n1", "Service": service("Service")}}}), inCatalog)
		z.register(put("/v1/agent/service/register", service("Name")), "/v1/agent/services")
	})
	z.tally.need(t, "200", 1.0/2)
}

// randomWeights returns weights that may be missing or out of range.
func randomWeights(d dice) object {
	weights := object{}
	if !d.oneIn(6) {
		weights["Passing"] = pick(d, 0, 1, 5, 10, 65535, 65536)
	}
	if d.oneIn(2) {
		weights["Warning"] = pick(d, -1, 0, 1, 2, 65535, 65536)
	}
	return weights
}

// register sends a registration. If both servers accept it, register compares the services at listPath.
func (p *pair) register(r request, listPath string) {
	p.note(r.String())
	ofConsul, ofLictor := both(p, func(s *side) (consul.Answer, error) { return s.ask(r) })
	p.tally.add(r.path, fmt.Sprint(ofLictor.Status))
	if ofConsul.Status != http.StatusOK || ofLictor.Status != http.StatusOK {
		p.compare(r.String(), ofConsul.Status, ofLictor.Status)
		return
	}
	inConsul, inLictor := both(p, func(s *side) (object, error) {
		var services object
		err := s.GetJSON(listPath, &services)
		if ofNode, ok := services["Services"].(object); ok {
			services = ofNode
		}
		for id, service := range services {
			services[id] = object{"Weights": service.(object)["Weights"], "TaggedAddresses": service.(object)["TaggedAddresses"]}
		}
		return services, err
	})
	p.compare(r.String(), inConsul, inLictor)
}

var registrationReasons = []consul.Reason{
	{
		Request: `PUT /v1/txn .*`, Where: `web\.TaggedAddresses`, Consul: "null",
		Why: "Consul 1.7 drops the tagged addresses of a service in a transaction",
	},
	{
		Request: `PUT /v1/agent/.*"Weights":\{("Warning":\d+)?\}.*`, Consul: "400", Lictor: "200",
		Why: "weights without Passing mean the same in a request as in a file",
	},
	{
		Request: `PUT /v1/agent/.*"wan":.*`, Where: `web\.TaggedAddresses\.wan_ipv[46].*`,
		Why: "the tag wan is the better source for wan_ipv4 and wan_ipv6 than the address in the LAN",
	},
}

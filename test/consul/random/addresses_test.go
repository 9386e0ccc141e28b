package random_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

var addressTags = []string{"lan", "lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6"}

// TestAddresses asks for an instance with random tagged addresses from another datacenter. TestNames asks from its own.
func TestAddresses(t *testing.T) {
	t.Parallel()
	for _, translate := range []bool{true, false} {
		t.Run(fmt.Sprint("translate=", translate), func(t *testing.T) {
			t.Parallel()
			z := &zone{pair: newPair(t, object{"translate_wan_addrs": translate}, nameReasons)}
			z.joinSecondDatacenter()
			z.prepare(request{method: http.MethodPost, path: "/v1/query", body: object{
				"Name": "find", "Service": object{"Service": "web", "Failover": object{"Datacenters": []string{"dc2"}}},
			}})
			z.rounds(100, func() {
				z.addresses = nil
				z.prepare(put("/v1/catalog/register", object{
					"Datacenter": "dc2", "Node": "n1", "Address": z.address(z.oneIn(4)), "TaggedAddresses": z.nodeTags(z.comparableTags()),
					"Service": object{
						"Service": "web", "Port": 80, "Address": pick(z.dice, "", z.address(z.oneIn(4))),
						"TaggedAddresses": z.serviceTags(z.comparableTags()),
					},
				}))
				z.compareRemoteNames()
				z.compareRemoteLists()
			})
			z.tally.need(t, "records", 1.0/2)
		})
	}
}

// joinSecondDatacenter gives each server a neighbour of its own program, in dc2.
func (p *pair) joinSecondDatacenter() {
	remote := newPair(p.t, object{"datacenter": "dc2"}, nil)
	for i, s := range p.sides {
		s.labels = newLabels()
		_, err := s.must(put("/v1/agent/join/"+remote.sides[i].IP+"?wan=1", nil))
		harness.Must(p.t, err)
		harness.Must(p.t, harness.Poll("an answer from dc2", func() error {
			_, err := s.must(get("/v1/catalog/nodes?dc=dc2"))
			return err
		}))
	}
}

// comparableTags returns random tags. It leaves out the LAN tags that Consul prefers to a WAN address, which Lictor never does.
func (z *zone) comparableTags() []string {
	chosen := some(z.dice, addressTags...)
	has := func(tag string) bool { return slices.Contains(chosen, tag) }
	hasIPv4ForWAN := has("wan") || has("wan_ipv4")
	hidesWAN := map[string]bool{"lan_ipv4": has("wan") && !has("wan_ipv4"), "lan_ipv6": hasIPv4ForWAN && !has("wan_ipv6")}
	return slices.DeleteFunc(chosen, func(tag string) bool { return hidesWAN[tag] })
}

// nodeTags returns a new address for each tag.
func (z *zone) nodeTags(tags []string) object {
	tagged := object{}
	for _, tag := range tags {
		tagged[tag] = z.address(strings.HasSuffix(tag, "_ipv6"))
	}
	return tagged
}

// serviceTags is like nodeTags, with ports.
func (z *zone) serviceTags(tags []string) object {
	tagged := z.nodeTags(tags)
	for i, tag := range tags {
		tagged[tag] = object{"Address": tagged[tag], "Port": pick(z.dice, 0, 9000+i)}
	}
	return tagged
}

func (z *zone) compareRemoteNames() {
	for form, name := range map[string]string{"node": "n1.node.dc2", "service": "web.service.dc2", "query": "find.query"} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeANY, dns.TypeSRV} {
			consul, lictor := both(z.pair, func(s *side) (reply, error) { return z.resolve(s, name+".consul.", qtype, "edns") })
			z.compare(fmt.Sprintf("%s %s %s (%s)", form, dns.Type(qtype), name, lictor.Kind), consul, lictor)
			z.tally.add(form, lictor.Kind)
		}
	}
}

func (z *zone) compareRemoteLists() {
	for _, path := range []string{
		"catalog/nodes?dc=dc2&filter=Node==n1", "catalog/node/n1?dc=dc2", "catalog/node-services/n1?dc=dc2", "catalog/service/web?dc=dc2",
		"health/service/web?dc=dc2", "query/find/execute",
	} {
		consul, lictor := both(z.pair, func(s *side) (object, error) {
			body, err := s.must(get("/v1/" + path))
			found := object{}
			collectEndpoints(found, "body", body)
			return found, err
		})
		if z.compare(path, consul, lictor); len(lictor) == 0 {
			z.t.Errorf("%s has no address", path)
		}
	}
}

// collectEndpoints adds the addresses and the ports in v to found, under their paths.
func collectEndpoints(found object, path string, v any) {
	switch v := v.(type) {
	case object:
		for key, field := range v {
			collectEndpoints(found, path+"."+key, field)
		}
	case []any:
		for i, element := range v {
			collectEndpoints(found, fmt.Sprint(path, ".", i), element)
		}
	default:
		if strings.HasSuffix(path, "Address") || strings.HasSuffix(path, "Port") {
			found[path] = v
		}
	}
}

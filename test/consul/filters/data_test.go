package filters_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"testing"

	"lictor/test/harness"
)

const (
	management  = "00000000-1111-1111-1111-111111111111"
	agentPrefix = "agent-" // of the names of the agents, and of their services
)

// configure gives an agent its program, and a configuration that all releases of Consul understand.
func configure(a *harness.Agent, program string) *harness.Agent {
	a.Run(program)
	a.Set(object{
		"bootstrap": a.Server, "primary_datacenter": "dc1", "log_level": "error", "connect": object{"enabled": true},
		"performance": object{"raft_multiplier": 1},
		"acl":         object{"enabled": true, "default_policy": "deny", "tokens": object{"master": management, "agent": management}},
	})
	return a
}

// services returns services by their IDs. Each field is filled in one of them, and missing in another. Unless newer is set, they
// have only the fields of Consul 1.7.
func services(newer bool) map[string]object {
	upstream := object{
		"DestinationType": "service", "DestinationNamespace": "default", "DestinationName": "db", "Datacenter": "dc2",
		"LocalBindAddress": "127.0.0.2", "LocalBindPort": 5432, "MeshGateway": object{"Mode": "remote"}, "Config": object{"a": "b"},
	}
	proxy := object{
		"DestinationServiceName": "shop", "DestinationServiceID": "shop1", "LocalServiceAddress": "127.0.0.1", "LocalServicePort": 8080,
		"MeshGateway": object{"Mode": "local"}, "Config": object{"a": "b"},
		"Upstreams": []object{upstream, {"DestinationType": "prepared_query", "DestinationName": "near", "LocalBindPort": 5433}},
		"Expose":    object{"Checks": true, "Paths": []object{{"ListenerPort": 21500, "Path": "/up", "LocalPathPort": 8081, "Protocol": "http2"}}},
	}
	all := map[string]object{
		"full": {
			"Address": "192.0.2.10", "Port": 80, "Tags": []string{"v1", "eu"}, "EnableTagOverride": true,
			"Meta":            object{"v": "1", "path": "/metrics", "host": "a.example", "with-dash": "yes"},
			"TaggedAddresses": object{"wan": object{"Address": "198.51.100.10", "Port": 81}},
			"Weights":         object{"Passing": 5, "Warning": 2}, "Connect": object{"Native": true},
		},
		"other": {"Port": 90, "Tags": []string{"eu", ""}, "Meta": object{"v": "2", "path": ""}, "TaggedAddresses": object{"wan": object{}}},
		"empty": {"Tags": []string{}, "Meta": object{}, "TaggedAddresses": object{}, "Connect": object{}},
		"bare":  {},
		"proxy": {"Kind": "connect-proxy", "Port": 21000, "Proxy": proxy},
	}
	if newer {
		all["full"]["Locality"] = object{"Region": "eu", "Zone": "eu1"}
		all["socket"] = object{"SocketPath": "/run/web"}
		all["ports"] = object{"Ports": []object{{"Name": "http", "Port": 80, "Default": true}, {"Name": "admin", "Port": 82}}}
		maps.Copy(proxy, object{"Mode": "transparent", "TransparentProxy": object{"OutboundListenerPort": 15001, "DialedDirectly": true}})
	}
	return all
}

// fill registers the services as "web" in the catalog, and under another name with the agent.
func fill(t *testing.T, a *harness.Agent, newer bool) {
	rich := object{
		"Node": "rich", "ID": "11111111-2222-3333-4444-555555555555", "Address": "192.0.2.1", "NodeMeta": object{"v": "1", "blank": ""},
		"TaggedAddresses": object{"wan": "198.51.100.1"},
	}
	plain := object{"Node": "plain", "Address": "192.0.2.2"}
	page := object{"CheckID": "page", "Name": "front page", "ServiceID": "full", "Status": "warning", "Notes": "a note", "Output": "slow",
		"Type": "http", "Definition": object{"HTTP": "http://192.0.2.10/", "Method": "HEAD", "Header": object{"A": []string{"b"}}, "Interval": "10s"}}
	if newer {
		rich["Locality"] = object{"Region": "us", "Zone": "us1"}
		maps.Copy(page, object{"Interval": "10s", "Timeout": "1s", "ExposedPort": 21500})
	}
	for id, service := range services(newer) {
		for _, node := range []object{rich, plain} {
			send(t, a, http.MethodPut, "catalog/register", node, object{"Service": merged(service, object{"ID": id, "Service": "web"})})
		}
		send(t, a, http.MethodPut, "agent/service/register", service, object{"ID": id, "Name": agentPrefix + id})
	}
	send(t, a, http.MethodPut, "catalog/register", rich, object{"Checks": []object{
		page, {"CheckID": "disk", "Name": "disk", "Status": "passing"}, {"CheckID": "down", "Name": "down", "ServiceID": "bare"},
	}})
	send(t, a, http.MethodPut, "catalog/register", object{"Node": "idle", "Address": "192.0.2.3", "NodeMeta": object{"v": "2"}})
	send(t, a, http.MethodPut, "agent/check/register", object{"Name": "disk", "TTL": "1h"})
	send(t, a, http.MethodPut, "agent/check/register", object{"ID": "page", "Name": "front page", "ServiceID": "full", "Notes": "a note", "TTL": "1h"})
	send(t, a, http.MethodPut, "agent/check/update/page", object{"Status": "warning", "Output": "slow"})
}

// removeMeshServices removes the services with which Lictor takes over no cluster.
func removeMeshServices(t *testing.T, a *harness.Agent) {
	for _, id := range []string{"full", "proxy"} {
		send(t, a, http.MethodPut, "agent/service/deregister/"+id)
		for _, node := range []string{"rich", "plain", a.Name} {
			send(t, a, http.MethodPut, "catalog/deregister", object{"Node": node, "ServiceID": id})
		}
	}
}

// fillMesh stores what only Consul can write.
func fillMesh(t *testing.T, a *harness.Agent) {
	toDB := object{"DestinationName": "db", "SourceType": "consul"}
	send(t, a, http.MethodPost, "connect/intentions", toDB, object{"SourceName": "web", "Action": "allow", "Description": "reads", "Meta": object{"v": "1"}})
	send(t, a, http.MethodPost, "connect/intentions", toDB, object{"SourceName": "*", "Action": "deny"})
	defaults := object{"Kind": "service-defaults"}
	send(t, a, http.MethodPut, "config", defaults, object{"Name": "a", "Protocol": "http", "MeshGateway": object{"Mode": "local"}})
	send(t, a, http.MethodPut, "config", defaults, object{"Name": "b", "ExternalSNI": "b.example"})
}

func merged(parts ...object) object {
	all := object{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

func send(t *testing.T, a *harness.Agent, method, path string, parts ...object) {
	t.Helper()
	body, err := json.Marshal(merged(parts...))
	harness.Must(t, err)
	_, err = a.Do(method, "/v1/"+path, body)
	harness.Must(t, err)
}

// awaitServer waits until the management token works through each of the agents.
func awaitServer(t *testing.T, agents ...*harness.Agent) {
	t.Helper()
	for _, a := range agents {
		harness.Await(t, a.Name+" to reach the server", func() error {
			_, err := a.Get("/v1/acl/tokens")
			return err
		})
	}
}

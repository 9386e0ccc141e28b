//go:build linux && mixes

package mixes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"lictor/test/harness"
)

// Each caller has a key, service or node of its own. Its value is an address that tells the caller and the version of the data.

func address(caller, version int) string {
	return fmt.Sprintf("172.%d.%d.%d", 16+version, caller/256, caller%256)
}

// versionOf returns the version in which value was the caller's right answer.
func (r *run) versionOf(value string, caller int, valueAt func(caller, version int) string) (int, error) {
	for version := int(r.version.Load()); version > 0; version-- {
		if value == valueAt(caller, version) {
			return version, nil
		}
	}
	return 0, fmt.Errorf("%w: caller %d got %q, which was never its value", errWrong, caller, value)
}

// entry is an element of the response for a key, or for a service in the catalog or health API.
type entry struct {
	Key, Session   string
	Value          []byte
	ServiceAddress string
	Service        struct{ Address string }
}

// readValue returns the value of a key or the address of a service, or "" for an empty list.
func (c *api) readValue(path string) (value, index string, err error) {
	var entries []entry
	index, err = c.call(http.MethodGet, path, nil, &entries)
	for _, e := range entries {
		value += string(e.Value) + e.ServiceAddress + e.Service.Address
	}
	return value, index, err
}

// write sends a request to the server, and counts it among the writes that must succeed.
func (r *run) write(method, path string, request any) {
	body, err := json.Marshal(request)
	if err == nil {
		err = r.retry(func() error {
			_, err := r.operator.call(method, path, body, new(any))
			return err
		})
	}
	r.writes.add(err)
}

// transact writes n operations, in transactions of a size that Consul accepts.
func (r *run) transact(n int, operation func(i int) harness.Keys) {
	var operations []harness.Keys
	for i := range n {
		operations = append(operations, operation(i))
	}
	for chunk := range slices.Chunk(operations, 64) {
		r.write(http.MethodPut, "/v1/txn", chunk)
	}
}

func (r *run) storeKeys(prefix string, n, version int) {
	r.transact(n, func(i int) harness.Keys {
		return harness.Keys{"KV": harness.Keys{"Verb": "set", "Key": fmt.Sprint(prefix, i), "Value": []byte(address(i, version))}}
	})
}

func (r *run) storeNode(name, address string) {
	r.write(http.MethodPut, "/v1/catalog/register", harness.Keys{"Node": name, "Address": address})
}

// storeServices writes n services with one instance each, ten on a node.
func (r *run) storeServices(prefix string, n, version int) {
	const perNode = 10
	node := func(i int) string { return fmt.Sprint(prefix, "node-", i) }
	if version == 1 {
		inParallel((n+perNode-1)/perNode, func(i int) { r.storeNode(node(i), address(i, 0)) })
	}
	r.transact(n, func(i int) harness.Keys {
		name := fmt.Sprint(prefix, i)
		service := harness.Keys{"ID": name, "Service": name, "Address": address(i, version)}
		return harness.Keys{"Service": harness.Keys{"Verb": "set", "Node": node(i / perNode), "Service": service}}
	})
}

// Package data has the HTTP handlers for the data that a cluster stores for its users: keys, transactions, the catalog, health, sessions,
// prepared queries and coordinates. It also shows what is left of Consul's service mesh.
//
// A handler turns its request into a call of a server, and apijson.Forms turns the reply into JSON. The servers check the token, except
// for an answer that comes from this agent's view of a service (view.go).
package data

import (
	"lictor/agent/httpapi/handler"
)

// API has the handlers. Set its fields before the first request, and never change them.
type API struct {
	Node          string // this agent's name
	Servers       *handler.Servers
	AccessControl func() handler.AccessControl
	// Views answers requests that wait for a service to change, from local copies of the service's instances. If it is nil, the servers
	// answer these requests.
	Views Views

	KVMaxValueSize    int64 // limits.kv_max_value_size, bytes
	MaxCheckOutput    int   // check_output_max_size, bytes
	CheckKeys         bool  // disable_kv_key_validation is false: see checkKey
	DisablePathFilter bool  // allow control characters in keys
	TranslateWAN      bool  // translate_wan_addrs
}

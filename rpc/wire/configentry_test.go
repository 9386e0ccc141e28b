package wire_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// meshTypes is like aclTypes, for the other recorded calls. Lictor passes some on without reading them, and refuses
// those with nil: they are for proxies, and for the CAs and gateways of several datacenters.
var meshTypes = map[string]func() (req, reply any){
	"ConfigEntry.Get":            types[wire.ConfigEntryQuery, wire.ConfigEntryReply],
	"ConfigEntry.List":           types[wire.ConfigEntryQuery, wire.ConfigEntryList],
	"ConfigEntry.ListAll":        types[wire.ConfigEntryQuery, wire.AllConfigEntries],
	"Intention.Get":              types[wire.IntentionQuery, wire.IndexedIntentions],
	"Intention.List":             types[wire.IntentionQuery, wire.IndexedIntentions],
	"Intention.Match":            types[wire.IntentionQuery, wire.IntentionMatches],
	"Intention.Check":            types[wire.IntentionQuery, wire.IntentionVerdict],
	"ConnectCA.ConfigurationGet": types[wire.DCSpecificRequest, wire.CAConfiguration],
	"ConnectCA.Roots":            types[wire.DCSpecificRequest, wire.IndexedCARoots],
	"ConnectCA.Sign":             types[wire.SignRequest, wire.IssuedCert],
	"ConnectCA.SignIntermediate": types[wire.SignRequest, string],
	"Operator.Usage":             types[wire.UsageRequest, wire.UsageResponse],

	"ConfigEntry.Apply": types[any, any], "ConfigEntry.Delete": types[any, any], "ConfigEntry.ResolveServiceConfig": types[any, any],
	"Intention.Apply": types[any, any],

	"DiscoveryChain.Get": nil, "FederationState.Apply": nil, "FederationState.List": nil,
}

// Each recorded call about the service mesh is read and written again. Clients understand the config entries in it.
func TestRecordedMeshCalls(t *testing.T) {
	t.Parallel()
	kinds := map[string]bool{}
	for _, c := range recorded(t, "mesh-rpc") {
		newTypes, known := meshTypes[c.Method]
		if !known {
			t.Fatalf("%s is not in meshTypes", c.Method)
		}
		if newTypes == nil {
			continue
		}
		req, reply := newTypes()
		keeps(t, c.Method+" from "+c.From, c.Request, req)
		// Consul computes entries of this kind for running gateways. They have maps whose keys are no strings.
		if query, ok := req.(*wire.ConfigEntryQuery); c.Error != "" || ok && query.Kind == "bound-api-gateway" {
			continue
		}
		keeps(t, "answer to "+c.Method+" from "+c.To, c.Response, reply)
		if r, ok := reply.(*wire.ConfigEntryReply); ok && len(r.Entries) > 0 {
			kinds[r.Entries[0].Kind] = true
			clientsRead(t, r.Entries[0])
		}
	}
	if len(kinds) < 12 {
		t.Errorf("only these kinds were read: %v", kinds)
	}
}

// clientsRead checks that the client library reads an entry as the API shows it.
func clientsRead(t *testing.T, e wire.ConfigEntry) {
	t.Helper()
	if e.Kind == api.ServiceDefaults {
		if err := e.Fields.Into(&api.ServiceConfigEntry{}); err != nil {
			t.Errorf("a filter cannot read %s: %v", e.Name, err)
		}
	}
	e.Fields = redact.Fields(e.Fields)
	b, err := json.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	typed, err := api.MakeConfigEntry(e.Kind, "")
	if err == nil {
		err = json.Unmarshal(b, typed)
	}
	if err != nil || typed.GetModifyIndex() == 0 || e.Name != "" && typed.GetName() != e.Name {
		t.Errorf("%s: %v", b, err)
	}
}

// unpacked returns the values in a string that holds msgpack values of which one is a map. It returns anything else as it is.
func unpacked(v any) any {
	text, _ := v.(string)
	if !strings.Contains(text, "Index") {
		return v
	}
	var values []any
	for d := codec.NewDecoderBytes([]byte(text), msgpack()); d.NumBytesRead() < len(text); {
		var next any
		if d.Decode(&next) != nil {
			return v
		}
		values = append(values, next)
	}
	if _, ok := values[len(values)-1].(map[string]any); !ok {
		return v
	}
	return values
}

func TestConfigEntryAsJSON(t *testing.T) {
	t.Parallel()
	got, err := json.Marshal(wire.ConfigEntry{Kind: "service-resolver", Fields: wire.Fields{
		"Name": "web", "ConnectTimeout": uint64(5e9), "RequestTimeout": int64(0), "Failover": nil, "Tags": []any{},
		"Meta": map[string]any{"empty": ""}, "Subsets": map[string]any{"v1": map[string]any{"OnlyPassing": false}},
	}})
	if want := `{"ConnectTimeout":"5s","Kind":"service-resolver","Meta":{"empty":""},"Name":"web","Subsets":{"v1":{}}}`; err != nil || string(got) != want {
		t.Errorf("got %s, %v\nwant %s", got, err, want)
	}
}

package apijson

import (
	"bytes"
	"encoding/json"
	"math"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// same fails the test unless got is what encoding/json produces for v, apart from the
// fields in extra, which only the API has.
func same(t *testing.T, got []byte, v any, extra ...string) {
	t.Helper()
	want, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	var a, b any
	if err := json.Unmarshal(got, &a); err != nil {
		t.Fatalf("%s: %v", got, err)
	}
	if err := json.Unmarshal(want, &b); err != nil {
		t.Fatal(err)
	}
	m := a.(map[string]any)
	for _, k := range extra {
		if _, ok := m[k]; !ok {
			t.Errorf("%s is not there: %s", k, got)
		}
		delete(m, k)
	}
	var lists func(v any) any // treats null lists and maps as empty ones
	lists = func(v any) any {
		m, ok := v.(map[string]any)
		if !ok {
			return v
		}
		for k, v := range m {
			switch v := v.(type) {
			case nil:
				delete(m, k)
			case []any:
				if len(v) == 0 {
					delete(m, k)
				}
			case map[string]any:
				if lists(v); len(v) == 0 {
					delete(m, k)
				}
			}
		}
		return m
	}
	if !reflect.DeepEqual(lists(a), lists(b)) {
		t.Errorf("appended %s\nmarshalled %s", got, want)
	}
}

// missing returns the fields that the API adds to a service: one always, and the mesh
// settings if the service has none.
func missing(always string, proxy *wire.ProxySettings, proxyName string, connect *wire.ConnectSettings, connectName string) []string {
	var names []string
	if always != "" {
		names = append(names, always)
	}
	if proxy == nil {
		names = append(names, proxyName)
	}
	if connect == nil {
		names = append(names, connectName)
	}
	return names
}

// The encoders of this package produce the same JSON as encoding/json.
func TestAppendedAsMarshalled(t *testing.T) {
	check := func(name string, fn any) {
		t.Helper()
		if err := quick.Check(fn, &quick.Config{MaxCount: 200, Rand: rand.New(rand.NewSource(1))}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	check("DirEntry", func(e wire.DirEntry) bool {
		if len(e.Value) == 0 {
			e.Value = nil
		}
		want, err := json.Marshal(e)
		return err == nil && bytes.Equal(AppendDirEntry(nil, &e), want)
	})
	check("Node", func(n wire.Node) bool {
		n.Partition, n.PeerName = "", ""
		want, err := json.Marshal(n)
		got := AppendNode(nil, &n)
		if n.Locality != nil { // the field is at another position than in encoding/json's output
			same(t, got, n)
			return true
		}
		return err == nil && bytes.Equal(got, want)
	})
	check("NodeService", func(s wire.NodeService) bool {
		s.PeerName = ""
		if s.Weights == nil {
			s.Weights = &wire.Weights{Passing: 1, Warning: 1}
		}
		same(t, AppendNodeService(nil, &s), s, missing("PeerName", s.Proxy, "Proxy", s.Connect, "Connect")...)
		return !t.Failed()
	})
	check("ServiceNode", func(s wire.ServiceNode) bool {
		s.PeerName = ""
		same(t, AppendServiceNode(nil, &s), s, missing("", s.ServiceProxy, "ServiceProxy", s.ServiceConnect, "ServiceConnect")...)
		return !t.Failed()
	})
	check("HealthCheck", func(c wire.HealthCheck) bool {
		c.PeerName = ""
		same(t, AppendCheck(nil, &c), c)
		return !t.Failed()
	})
	check("NodeInfo", func(n wire.NodeInfo) bool {
		n.Partition, n.PeerName, n.Services, n.Checks = "", "", nil, nil
		same(t, AppendNodeInfo(nil, &n), n)
		return !t.Failed()
	})
	check("QueryMeta", func(index uint64, contact time.Duration, consistency string, backend int, flags [3]bool) bool {
		m := wire.QueryMeta{
			Index: index, LastContact: contact, KnownLeader: flags[0], ConsistencyLevel: consistency, NotModified: flags[1], Backend: backend,
			ResultsFilteredByACLs: flags[2],
		}
		return bytes.Equal(appendMeta(nil, &m, consistency)[1:], AppendJSON(nil, m)[1:])
	})
	check("Coordinate", func(c wire.Coordinate, exponent int8) bool {
		if c.Coord != nil {
			c.Coord.Height, c.Coord.Adjustment = 0, -math.Pow(1.7, float64(exponent))
		}
		return bytes.Equal(AppendCoordinate(nil, &c), AppendJSON(nil, api.CoordinateEntry{Node: c.Node, Segment: c.Segment, Coord: c.Coord}))
	})
	check("listed policy", func(p wire.ACLPolicy) bool {
		return bytes.Equal(appendListedPolicy(nil, &p), AppendJSON(nil, api.ACLPolicyListEntry{
			ID: p.ID, Name: p.Name, Description: p.Description, Datacenters: p.Datacenters, Hash: p.Hash,
			CreateIndex: p.CreateIndex, ModifyIndex: p.ModifyIndex,
		}))
	})
	check("Session", func(s wire.Session) bool {
		same(t, AppendSession(nil, &s), s)
		return !t.Failed()
	})
}

// Clients tell null from {}, [] and a missing key. These answers are those of Consul 1.21 for objects
// with as little as possible, and have ServicePorts as since 1.22.
func TestEmptyPartsAsInConsul(t *testing.T) {
	node := &wire.Node{Node: "rack0", Address: "10.9.0.0", Datacenter: "dc1"}
	service := &wire.NodeService{ID: "cache", Service: "cache", Port: 6379}
	for _, row := range []struct {
		got  []byte
		want string
	}{
		{AppendNode(nil, node), `{"ID":"","Node":"rack0","Address":"10.9.0.0","Datacenter":"dc1","TaggedAddresses":null,"Meta":null,"CreateIndex":0,"ModifyIndex":0}`},
		{AppendNodeService(nil, service), `{"ID":"cache","Service":"cache","Tags":[],"Address":"","Meta":null,"Port":6379,"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":false,` +
			`"Proxy":{"Mode":"","MeshGateway":{},"Expose":{}},"Connect":{},"PeerName":"","CreateIndex":0,"ModifyIndex":0}`},
		{AppendServiceNode(nil, &wire.ServiceNode{Node: "rack0", Address: "10.9.0.0", Datacenter: "dc1", ServiceID: "cache", ServiceName: "cache", ServicePort: 6379}),
			`{"ID":"","Node":"rack0","Address":"10.9.0.0","Datacenter":"dc1","TaggedAddresses":null,"NodeMeta":null,"ServiceKind":"","ServiceID":"cache","ServiceName":"cache",` +
				`"ServiceTags":[],"ServiceAddress":"","ServiceWeights":{"Passing":0,"Warning":0},"ServiceMeta":{},"ServicePort":6379,"ServicePorts":null,"ServiceSocketPath":"","ServiceEnableTagOverride":false,` +
				`"ServiceProxy":{"Mode":"","MeshGateway":{},"Expose":{}},"ServiceConnect":{},"ServiceLocality":null,"CreateIndex":0,"ModifyIndex":0}`},
		{AppendNodeServices(nil, &wire.NodeServices{}), `{"Node":null,"Services":{}}`},
	} {
		if string(row.got) != row.want {
			t.Errorf("%s\nwant %s", row.got, row.want)
		}
	}
}

// Programs that know only one port of a service get the default one.
func TestDefaultPort(t *testing.T) {
	ports := []wire.ServicePort{{Name: "metrics", Port: 9090}, {Name: "http", Port: 8080, Default: true}}
	const list = `[{"Name":"metrics","Port":9090,"Default":false},{"Name":"http","Port":8080,"Default":true}]`
	for want, got := range map[string][]byte{
		`"Port":8080,"Ports":` + list:               AppendNodeService(nil, &wire.NodeService{MeshSettings: wire.MeshSettings{Ports: ports}}),
		`"Port":80,"Ports":` + list:                 AppendNodeService(nil, &wire.NodeService{Port: 80, MeshSettings: wire.MeshSettings{Ports: ports}}),
		`"ServicePort":8080,"ServicePorts":` + list: AppendServiceNode(nil, &wire.ServiceNode{ServicePorts: ports}),
	} {
		if !bytes.Contains(got, []byte(want)) {
			t.Errorf("%s\nwant %s", got, want)
		}
	}
}

// A new field of the definition must not make it look empty.
func TestEmptyDefinition(t *testing.T) {
	if !emptyDefinition(&wire.HealthCheckDefinition{}) {
		t.Error("the empty one is not")
	}
	typ := reflect.TypeFor[wire.HealthCheckDefinition]()
	for i := range typ.NumField() {
		d := reflect.New(typ)
		f := d.Elem().Field(i)
		switch f.Kind() {
		case reflect.String:
			f.SetString("x")
		case reflect.Bool:
			f.SetBool(true)
		case reflect.Int, reflect.Int64:
			f.SetInt(1)
		case reflect.Map:
			f.Set(reflect.ValueOf(map[string][]string{"a": {"b"}}))
		case reflect.Slice:
			f.Set(reflect.ValueOf([]string{"a"}))
		default:
			t.Fatalf("%s: %s", typ.Field(i).Name, f.Kind())
		}
		if emptyDefinition(d.Interface().(*wire.HealthCheckDefinition)) {
			t.Errorf("%s does not count", typ.Field(i).Name)
		}
	}
}

func TestAppendString(t *testing.T) {
	for _, s := range []string{"", "plain", `"\`, "<&>", "\x00\x1f\x7f", "ü\u2028", "\xff\xfe", "a\tb"} {
		want, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}
		if got := appendString(nil, s); !bytes.Equal(got, want) {
			t.Errorf("%q: %s, want %s", s, got, want)
		}
	}
}

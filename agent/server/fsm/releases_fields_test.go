package fsm_test

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/version"
)

// storedFields has each field of each stored struct. A field that Consul 1.7 lacks is followed by the release that has introduced it, and
// by "?" if the HTTP API of an older Consul skips it without an error. A field with "-" does not get into the log during a takeover, or
// does not come from the caller.
var storedFields = map[string]string{
	"RegisterRequest": `Datacenter ID Node Address TaggedAddresses NodeMeta Service Check Checks Locality:1.16 SkipNodeUpdate PeerName:-
		ExactChecks:- AllFields:- AsMember:- WriteRequest:-`,
	"TxnNodeOp": "Verb:- Node", "TxnServiceOp": "Verb:- Node Service", "TxnCheckOp": "Verb:- Check Exact:-",
	"Node": "ID Node Address Datacenter Partition:- PeerName:- TaggedAddresses Meta Locality:1.16",
	"NodeService": `Kind ID Service Tags Address TaggedAddresses Meta Port SocketPath:1.10 Weights EnableTagOverride Locality:1.16 PeerName:-
		MeshSettings`,
	"Locality": "Region Zone", "Weights": "Passing Warning", "ServicePort": "Name Port Default",
	"MeshSettings": "Proxy Connect Ports:1.22 AI:2.1", "ConnectSettings": "Native", "AISettings": "Role InferenceModel:- MCPServer:- Agent:-",
	"ProxySettings": `EnvoyExtensions:1.15? DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort LocalServicePorts:2.0?
		LocalServiceSocketPath:1.10? Mode:1.10? MutualTLSMode:1.16? TransparentProxy:1.10? Config Upstreams MeshGateway Expose AccessLogs:1.15?`,
	"EnvoyExtension": "Name Required Arguments ConsulVersion:1.16? EnvoyVersion:1.16?", "TransparentProxy": "OutboundListenerPort DialedDirectly",
	"ProxyUpstream": `DestinationType DestinationNamespace DestinationPartition:1.11? DestinationPeer:1.13? DestinationName DestinationPort:2.0?
		Datacenter LocalBindAddress LocalBindPort LocalBindSocketPath:1.10? LocalBindSocketMode:1.10? Config MeshGateway`,
	"MeshGateway": "Mode", "ExposeSettings": "Checks Paths", "ExposePath": "ListenerPort Path LocalPathPort Protocol ParsedFromCheck",
	"AccessLogs": "Enabled DisableListenerLogs Type Path JSONFormat TextFormat",
	"HealthCheck": `Node CheckID Name Status Notes Output ServiceID ServiceName ServiceTags Type Interval:1.10 Timeout:1.10 ExposedPort:1.9
		PeerName:- Since:- Definition`,
	"HealthCheckDefinition": `HTTP TLSServerName:1.9? TLSSkipVerify Header Method Body DisableRedirects:1.9.17? TCP TCPUseTLS:1.14.10? UDP:1.13?
		H2PING:1.10? H2PingUseTLS:1.11? OSService:1.14? GRPC GRPCUseTLS Interval Timeout DeregisterCriticalServiceAfter OutputMaxSize ScriptArgs
		DockerContainerID Shell AliasNode AliasService SessionName:1.21? TTL`,
	"DirEntry": "LockIndex Key Flags Value Session",
	"Session":  "ID Name Node LockDelay Behavior TTL NodeChecks ServiceChecks Checks", "ServiceCheckID": "ID Namespace",
	"PreparedQuery": "ID Name Session Token TokenAccessor:- Template Service DNS", "QueryTemplate": "Type Regexp RemoveEmptyTags", "QueryDNS": "TTL",
	"ServiceQuery":  "Service SamenessGroup:- Failover OnlyPassing IgnoreCheckIDs Near Tags NodeMeta ServiceMeta Connect Peer:-",
	"QueryFailover": "NearestN Datacenters Targets:1.13", "QueryFailoverTarget": "PeerName Datacenter",
	"AutopilotConfig": `CleanupDeadServers LastContactThreshold MaxTrailingLogs MinQuorum ServerStabilizationTime RedundancyZoneTag
		DisableUpgradeMigration UpgradeVersionTag`,
	"ACLToken": `AccessorID SecretID Name:2.1 Description Policies Roles ACLIdentities Local AuthMethod ExpirationTime:- ExpirationTTL
		CreateTime:- Hash:- Type:- Rules:-`,
	"ACLIdentities": "ServiceIdentities NodeIdentities:1.8.1 TemplatedPolicies:1.17", "ACLLink": "ID Name",
	"ACLServiceIdentity": "ServiceName Datacenters", "ACLNodeIdentity": "NodeName Datacenter",
	"ACLTemplatedPolicy": "TemplateID TemplateName TemplateVariables Datacenters", "ACLTemplateVariables": "Name",
	"ACLPolicy": "ID Name Description Rules Datacenters Hash:-", "ACLRole": "ID Name Description Policies ACLIdentities Hash:-",
	"ACLAuthMethod":  "Name Type DisplayName:1.8 Description MaxTokenTTL:1.8 TokenLocality:- TokenNameFormat:2.1 Config",
	"ACLBindingRule": "ID Description AuthMethod Selector BindType BindName BindVars:1.17",
}

// storedField is a field without fields of its own, at any depth.
type storedField struct {
	path    string
	since   string // "" if each release has it
	skipped bool
	set     func(root reflect.Value) // gives it a value
}

func fieldsOf(t *testing.T, typ reflect.Type) (all []storedField) {
	rows := map[string]string{"RaftIndex": "-"}
	for row := range strings.FieldsSeq(storedFields[typ.Name()]) {
		name, since, _ := strings.Cut(row, ":")
		rows[name] = since
	}
	for field := range typ.Fields() {
		row, known := rows[field.Name]
		if !known {
			t.Errorf("storedFields does not say which release has %s.%s", typ.Name(), field.Name)
		}
		if !known || row == "-" {
			continue
		}
		since, skipped := strings.CutSuffix(row, "?")
		inner := field.Type
		for inner.Kind() == reflect.Pointer || inner.Kind() == reflect.Slice {
			inner = inner.Elem()
		}
		below := []storedField{{set: setExample}}
		if inner.Kind() == reflect.Struct {
			below = fieldsOf(t, inner)
		}
		for _, f := range below {
			all = append(all, storedField{"." + field.Name + f.path, cmp.Or(f.since, since), f.skipped || skipped, func(v reflect.Value) {
				f.set(allocate(v.Field(field.Index[0])))
			}})
		}
	}
	return all
}

// allocate returns the value behind pointers, and the first element of lists.
func allocate(v reflect.Value) reflect.Value {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		return allocate(v.Elem())
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		return allocate(v.Index(0))
	}
	return v
}

func setExample(v reflect.Value) {
	switch {
	case v.Kind() == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf("x"), reflect.Zero(v.Type().Elem()))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("x")
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

// write is a request that stores an object of a type.
type write struct {
	typ     fsm.MessageType
	object  reflect.Type
	request func(object any) any
	byAgent bool
}

func writeOf[T any](typ fsm.MessageType, request func(*T) any) write {
	return write{typ: typ, object: reflect.TypeFor[T](), request: func(object any) any { return request(object.(*T)) }}
}

func allWrites() map[string]write {
	txn := func(op wire.TxnOp) any { return &wire.TxnRequest{Ops: []*wire.TxnOp{&op}} }
	sync := writeOf(fsm.Register, func(r *wire.RegisterRequest) any { return r })
	sync.byAgent = true
	return map[string]write{
		"anti-entropy": sync,
		"register":     writeOf(fsm.Register, func(r *wire.RegisterRequest) any { r.AllFields = true; return r }),
		"node":         writeOf(fsm.Txn, func(op *wire.TxnNodeOp) any { op.Verb = wire.VerbSet; return txn(wire.TxnOp{Node: op}) }),
		"service":      writeOf(fsm.Txn, func(op *wire.TxnServiceOp) any { op.Verb = wire.VerbSet; return txn(wire.TxnOp{Service: op}) }),
		"check":        writeOf(fsm.Txn, func(op *wire.TxnCheckOp) any { op.Verb = wire.VerbSet; return txn(wire.TxnOp{Check: op}) }),
		"key":          writeOf(fsm.KVS, func(e *wire.DirEntry) any { return &wire.KVSRequest{Op: wire.KVSet, DirEnt: *e} }),
		"session":      writeOf(fsm.Session, func(s *wire.Session) any { return &wire.SessionRequest{Op: wire.SessionCreate, Session: *s} }),
		"query": writeOf(fsm.PreparedQuery, func(q *wire.PreparedQuery) any {
			return &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: *q}
		}),
		"autopilot": writeOf(fsm.Autopilot, func(c *wire.AutopilotConfig) any { return &wire.AutopilotSetConfigRequest{Config: *c} }),
		"token":     writeOf(fsm.ACLToken, func(o *wire.ACLToken) any { return &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{o}} }),
		"policy":    writeOf(fsm.ACLPolicy, func(o *wire.ACLPolicy) any { return &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{o}} }),
		"role":      writeOf(fsm.ACLRole, func(o *wire.ACLRole) any { return &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{o}} }),
		"auth method": writeOf(fsm.ACLAuthMethod, func(o *wire.ACLAuthMethod) any {
			return &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{o}}
		}),
		"binding rule": writeOf(fsm.ACLBindingRule, func(o *wire.ACLBindingRule) any {
			return &state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{o}}
		}),
	}
}

// countValues returns how many values in a decoded entry are not empty.
func countValues(v any) (n int) {
	switch v := v.(type) {
	case map[any]any:
		return countValues(slices.Collect(maps.Values(v)))
	case []any:
		for _, element := range v {
			n += countValues(element)
		}
	case []byte:
		return min(len(v), 1)
	case nil:
	default:
		if !reflect.ValueOf(v).IsZero() {
			return 1
		}
	}
	return n
}

// A field that the release lacks is refused, as by that release's HTTP API. It is left out if that API skips it, or if an agent sends it.
func TestEachStoredFieldWithEachRelease(t *testing.T) {
	t.Parallel()
	finished, sites := ofRelease(t, "1.7.3"), map[string]*fsm.FSM{}
	finished.Apply(&raft.Log{Index: 3, Data: fsm.FinishTakeover()})
	for release := range strings.FieldsSeq("1.7.3 1.8.0 1.9.0 1.10.11 1.12.0 1.13.0 1.14.9 1.15.0 1.16.3 1.21.4 1.22.7 2.0.0 2.1.0-dev") {
		sites[release] = ofRelease(t, release)
	}
	values := func(p *fsm.Prepared) int {
		var body any
		codec.NewDecoderBytes(p.Entries[0][1:], &codec.MsgpackHandle{}).MustDecode(&body)
		return countValues(body)
	}
	for name, w := range allWrites() {
		for _, field := range fieldsOf(t, w.object) {
			newRequest := func() any {
				object := reflect.New(w.object)
				field.set(object.Elem())
				return w.request(object.Interface())
			}
			req := newRequest()
			whole, err := finished.Encode(w.typ, req)
			if err != nil {
				t.Fatalf("%s%s after the takeover: %v", name, field.path, err)
			}
			for release, f := range sites {
				want, got := "stored", "stored"
				if field.since != "" && version.Compare(release, field.since) < 0 {
					want = map[bool]string{true: "left out", false: "refused"}[field.skipped || w.byAgent]
				}
				switch p, err := f.Encode(w.typ, req); {
				case errors.Is(err, wire.ErrMayRollBack):
					got = "refused"
				case err != nil:
					t.Fatal(err)
				case bytes.Equal(p.Entries[0], whole.Entries[0]):
				case values(p) < values(whole) || len(p.Entries[0]) < len(whole.Entries[0]):
					got = "left out"
				default:
					got = "changed"
				}
				if got != want {
					t.Errorf("%s%s with Consul %s is %s, want %s", name, field.path, release, got, want)
				}
			}
			if !reflect.DeepEqual(req, newRequest()) {
				t.Errorf("%s%s: the caller's request has changed", name, field.path)
			}
		}
	}
}

func TestAServiceKeepsItsDefaultPortWithAnOlderRelease(t *testing.T) {
	t.Parallel()
	f := ofRelease(t, "1.21.4")
	ports := wire.MeshSettings{Ports: []wire.ServicePort{{Name: "admin", Port: 81}, {Name: "http", Port: 80, Default: true}}}
	p, err := f.Encode(fsm.Register, &wire.RegisterRequest{Node: "n", Service: &wire.NodeService{Service: "web", MeshSettings: ports}})
	if err != nil {
		t.Fatal(err)
	}
	f.Apply(&raft.Log{Index: 3, Data: p.Entries[0]})
	if svc := f.State().ServicesWithID("n", "web")[0]; svc.Port != 80 || svc.Ports != nil {
		t.Errorf("stored %+v", svc)
	}
}

// Earlier builds have stored tokens with names during a takeover. Logins and updates must keep working.
func TestInheritedTokenNamesAreLeftOut(t *testing.T) {
	t.Parallel()
	f := ofRelease(t, "1.21.4")
	f.Apply(consulEntry(t, 3, fsm.ACLToken, object{"Tokens": []object{{"AccessorID": "a", "SecretID": "s", "Name": "deploy"}}}))
	for what, c := range map[string]struct {
		token wire.ACLToken
		want  error
	}{
		"a login":     {wire.ACLToken{AccessorID: "b", Name: "deploy", AuthMethod: "sso"}, nil},
		"an update":   {wire.ACLToken{AccessorID: "a", Name: "deploy"}, nil},
		"a new name":  {wire.ACLToken{AccessorID: "a", Name: "other"}, wire.ErrMayRollBack},
		"a new token": {wire.ACLToken{AccessorID: "b", Name: "deploy"}, wire.ErrMayRollBack},
	} {
		p, err := f.Encode(fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{&c.token}})
		if !errors.Is(err, c.want) || err == nil && bytes.Contains(p.Entries[0], []byte("deploy")) {
			t.Errorf("%s: %+v, %v", what, p, err)
		}
	}
}

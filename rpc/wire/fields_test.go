package wire_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// consulStructs has the fields of the structs in the requests of Consul, from release 1.7 to 2.1. "Field:struct"
// contains a struct, "Field:[]struct" a list of them, and ":struct" embeds one.
var consulStructs = map[string]string{
	"read": `Token MinQueryIndex MaxQueryTime AllowStale RequireConsistent UseCache MaxStaleDuration MaxAge MustRevalidate StaleIfError
		Filter AllowNotModifiedResponse`,
	"indexes":    "CreateIndex ModifyIndex",
	"source":     "Datacenter Segment Node NodePartition DisableNode Ip",
	"datacenter": "Datacenter NodeMetaFilters Source:source PeerName :read",
	"locality":   "Region Zone",
	"node":       "ID Node Address Datacenter Partition PeerName TaggedAddresses Meta Locality:locality :indexes",
	"weights":    "Passing Warning",
	"proxy":      "DestinationServiceName DestinationServiceID LocalServiceAddress LocalServicePort Mode Config",
	"connect":    "Native",
	"service": `Kind ID Service Tags Address TaggedAddresses Meta Port SocketPath Weights:weights EnableTagOverride Locality:locality
		Proxy:proxy Connect:connect LocallyRegisteredAsSidecar PeerName :indexes`,
	"check": `Node CheckID Name Status Notes Output ServiceID ServiceName ServiceTags Type Interval Timeout ExposedPort PeerName
		Definition:definition :indexes`,
	"definition": `HTTP TLSServerName TLSSkipVerify Header Method Body DisableRedirects TCP TCPUseTLS UDP H2PING H2PingUseTLS OSService GRPC
		GRPCUseTLS Interval Timeout DeregisterCriticalServiceAfter OutputMaxSize ScriptArgs DockerContainerID Shell AliasNode AliasService
		SessionName TTL`,
	"entry":        "LockIndex Key Flags Value Session :indexes",
	"serviceCheck": "ID Namespace",
	"session":      "ID Name Node LockDelay Behavior TTL NodeChecks ServiceChecks:[]serviceCheck Checks :indexes",
	"coordinate":   "Vec Error Adjustment Height",
	"autopilot": `CleanupDeadServers LastContactThreshold MaxTrailingLogs MinQuorum ServerStabilizationTime RedundancyZoneTag
		DisableUpgradeMigration UpgradeVersionTag :indexes`,

	"op":        "KV:kvOp Node:nodeOp Service:serviceOp Check:checkOp Session:sessionOp Intention",
	"kvOp":      "Verb DirEnt:entry",
	"nodeOp":    "Verb Node:node",
	"serviceOp": "Verb Node Service:service",
	"checkOp":   "Verb Check:check",
	"sessionOp": "Verb Session:session",

	"query":        "ID Name Session Token Template:template Service:serviceQuery DNS:dns :indexes",
	"template":     "Type Regexp RemoveEmptyTags",
	"serviceQuery": "Service SamenessGroup Failover:failover OnlyPassing IgnoreCheckIDs Near Tags NodeMeta ServiceMeta Connect Peer",
	"failover":     "NearestN Datacenters Targets:[]target",
	"target":       "PeerName Datacenter",
	"dns":          "TTL",

	"link":            "ID Name",
	"serviceIdentity": "ServiceName Datacenters",
	"nodeIdentity":    "NodeName Datacenter",
	"variables":       "Name",
	"templatedPolicy": "TemplateID TemplateName TemplateVariables:variables Datacenters",
	"identities":      "ServiceIdentities:[]serviceIdentity NodeIdentities:[]nodeIdentity TemplatedPolicies:[]templatedPolicy",
	"token": `AccessorID SecretID Name Description Policies:[]link Roles:[]link :identities Local AuthMethod ExpirationTime ExpirationTTL
		CreateTime Hash Type Rules :indexes`,
	"policy":        "ID Name Description Rules Syntax Datacenters Hash :indexes",
	"role":          "ID Name Description Policies:[]link :identities Hash :indexes",
	"authMethod":    "Name Type DisplayName Description MaxTokenTTL TokenLocality TokenNameFormat Config :indexes",
	"bindingRule":   "ID Description AuthMethod Selector BindType BindName BindVars:variables :indexes",
	"credential":    "AuthMethod BearerToken Meta",
	"authorization": "Resource Segment Access",

	"ends":       "SourceNS SourcePartition SourceName DestinationNS DestinationPartition DestinationName",
	"exact":      ":ends SourcePeer SourceSamenessGroup",
	"connection": ":ends SourceType",
	"match":      "Type Entries:[]matchEntry WithSamenessGroups",
	"matchEntry": "Namespace Partition Name",
}

// consulRequests has the fields that Consul sends, for the type into which a server decodes them.
var consulRequests = []struct {
	request any
	fields  string
}{
	{wire.DCSpecificRequest{}, ":datacenter"},
	{wire.DatacentersRequest{}, ":read"},
	{wire.NodeSpecificRequest{}, "Datacenter Node PeerName MergeCentralConfig :read"},
	{wire.ServiceSpecificRequest{}, `:datacenter SamenessGroup ServiceName ServiceKind ServiceTag ServiceTags ServiceAddress TagFilter
		HealthFilterType Connect Ingress MergeCentralConfig`},
	{wire.ChecksInStateRequest{}, ":datacenter State"},
	{wire.ServiceDumpRequest{}, "Datacenter ServiceKind UseServiceKind NodesOnly Source:source PeerName :read"},
	{wire.RegisterRequest{}, `Datacenter ID Node Address TaggedAddresses NodeMeta Service:service Check:check Checks:[]check Locality:locality
		SkipNodeUpdate PeerName Token :indexes`},
	{wire.DeregisterRequest{}, "Datacenter Node ServiceID CheckID PeerName Token"},
	{wire.KVSRequest{}, "Datacenter Op DirEnt:entry Token"},
	{wire.KeyRequest{}, "Datacenter Key :read"},
	{wire.KeyListRequest{}, "Datacenter Prefix Seperator :read"},
	{wire.SessionRequest{}, "Datacenter Op Session:session Token"},
	{wire.SessionSpecificRequest{}, "SessionID Session :datacenter"},
	{wire.TxnRequest{}, "Datacenter Ops:[]op Token"},
	{wire.TxnReadRequest{}, "Datacenter Ops:[]op :read"},
	{wire.CoordinateUpdateRequest{}, "Datacenter Node Segment Partition Coord:coordinate Token"},
	{wire.PreparedQueryRequest{}, "Datacenter Op Query:query Token"},
	{wire.PreparedQuerySpecificRequest{}, "Datacenter QueryID :read"},
	{wire.PreparedQueryExecuteRequest{}, "Datacenter QueryIDOrName Limit Connect Source:source Agent:source :read"},
	{wire.PreparedQueryExecuteRemoteRequest{}, "Datacenter Query:query Limit Connect :read"},
	{wire.EventFireRequest{}, "Datacenter Name Payload :read"},
	{wire.KeyringRequest{}, "Operation Key Datacenter Forwarded RelayFactor LocalOnly :read"},
	{wire.RaftRemovePeerRequest{}, "Datacenter Address ID Token"},
	{wire.AutopilotSetConfigRequest{}, "Datacenter Config:autopilot CAS Token"},
	{wire.UsageRequest{}, ":datacenter Global"},
	{wire.SnapshotRequest{}, "Datacenter Token AllowStale Op"},
	{wire.SignRequest{}, "Datacenter CSR Token"},
	{wire.AutoConfigRequest{}, "Datacenter Node Segment Partition JWT ConsulToken CSR"},

	{wire.ACLTokenReadRequest{}, "TokenID TokenIDType Expanded Datacenter :read"},
	{wire.ACLBootstrapRequest{}, "BootstrapSecret :datacenter"},
	{wire.ACLSetRequest[wire.ACLToken]{}, "ACLToken:token Create Datacenter Token"},
	{wire.ACLSetRequest[wire.ACLPolicy]{}, "Policy:policy Datacenter Token"},
	{wire.ACLSetRequest[wire.ACLRole]{}, "Role:role Datacenter Token"},
	{wire.ACLSetRequest[wire.ACLAuthMethod]{}, "AuthMethod:authMethod Datacenter Token"},
	{wire.ACLSetRequest[wire.ACLBindingRule]{}, "BindingRule:bindingRule Datacenter Token"},
	{wire.ACLDeleteRequest[wire.ACLToken]{}, "TokenID Datacenter Token"},
	{wire.ACLDeleteRequest[wire.ACLPolicy]{}, "PolicyID Datacenter Token"},
	{wire.ACLDeleteRequest[wire.ACLRole]{}, "RoleID Datacenter Token"},
	{wire.ACLDeleteRequest[wire.ACLAuthMethod]{}, "AuthMethodName Datacenter Token"},
	{wire.ACLDeleteRequest[wire.ACLBindingRule]{}, "BindingRuleID Datacenter Token"},
	{wire.ACLReadRequest[wire.ACLPolicy]{}, "PolicyID PolicyName Datacenter :read"},
	{wire.ACLReadRequest[wire.ACLRole]{}, "RoleID RoleName Datacenter :read"},
	{wire.ACLReadRequest[wire.ACLAuthMethod]{}, "AuthMethodName Datacenter :read"},
	{wire.ACLReadRequest[wire.ACLBindingRule]{}, "BindingRuleID Datacenter :read"},
	{wire.ACLListRequest{}, "IncludeLocal IncludeGlobal Policy Role AuthMethod ServiceName Datacenter :read"},
	{wire.ACLBatchReadRequest[wire.ACLToken]{}, "AccessorIDs Datacenter :read"},
	{wire.ACLBatchReadRequest[wire.ACLPolicy]{}, "PolicyIDs Datacenter :read"},
	{wire.ACLBatchReadRequest[wire.ACLRole]{}, "RoleIDs Datacenter :read"},
	{wire.ACLPolicyResolveRequest{}, "PolicyIDs Datacenter :read"},
	{wire.ACLRoleResolveRequest{}, "RoleIDs Datacenter :read"},
	{wire.ACLLoginRequest{}, "Auth:credential Datacenter Token"},
	{wire.ACLAuthorizeRequest{}, "Requests:[]authorization Datacenter :read"},

	{wire.IntentionQuery{}, "Datacenter IntentionID Exact:exact Match:match Check:connection Legacy :read"},
	{wire.ConfigEntryQuery{}, "Datacenter Kind Name Kinds :read"},
}

// droppedFields has the fields of Consul that the types of this package lack, with the reason why they cannot change the answer.
// An empty type stands for all. A field is the end of a path, or the beginning of one.
var droppedFields = []struct{ typ, fields, reason string }{
	{"", "LocallyRegisteredAsSidecar", "it is a note of the agent about a proxy of the mesh, and no answer has it"},
	{"", "Ops.Intention", "the operation is empty without it, so the transaction is refused"},
	{"", "Policy.Syntax", "it is from Consul 1.7, and the rules are checked in the only syntax that policies have"},
	{"IntentionQuery", "SourcePartition DestinationPartition", "there is one partition"},
	{"IntentionQuery", "WithSamenessGroups", "it adds the intentions of a sameness group, and this cluster is in none"},
	{"SessionSpecificRequest", "NodeMetaFilters Source PeerName", "the routes of sessions take neither ?node-meta, ?near nor ?peer"},
	{"UsageRequest", "NodeMetaFilters Source PeerName", "the route takes neither ?node-meta, ?near nor ?peer"},
	{"ACLLoginRequest", "Token", "it is always empty: the credential says who the caller is"},
	{"ACLBootstrapRequest", "NodeMetaFilters Source PeerName " + consulStructs["read"], "the request is a write that needs no token"},
}

// A decoder skips the fields that it does not know. TestEveryFieldOfARequestCounts in package server is about those that it knows.
func TestFieldsOfConsulAreDecoded(t *testing.T) {
	t.Parallel()
	needed, count := map[int]bool{}, 0
	for _, r := range consulRequests {
		typ := reflect.TypeOf(r.request)
		for _, path := range fieldPaths(r.fields) {
			count++
			name := strings.ReplaceAll(strings.Join(path, "."), "[]", "")
			row := droppedRow(typ.Name(), name)
			needed[row] = true
			switch decoded := isDecoded(t, typ, path); {
			case !decoded && row < 0:
				t.Errorf("%s lacks %s: add the field, or give the reason in droppedFields", typ.Name(), name)
			case decoded && row >= 0:
				t.Errorf("%s has %s, and droppedFields says: %s", typ.Name(), name, droppedFields[row].reason)
			}
		}
	}
	for i, row := range droppedFields {
		if !needed[i] {
			t.Errorf("no request needs the row %v", row)
		}
	}
	t.Logf("%d fields of %d requests", count, len(consulRequests))
}

func droppedRow(typ, name string) int {
	for i, row := range droppedFields {
		listed := slices.ContainsFunc(strings.Fields(row.fields), func(field string) bool {
			return strings.HasSuffix("."+name, "."+field) || strings.HasPrefix(name, field+".")
		})
		if listed && slices.Contains([]string{"", typ}, row.typ) {
			return i
		}
	}
	return -1
}

// fieldPaths returns the way to each value in a struct. The name of a list of structs ends in "[]".
func fieldPaths(fields string) (all [][]string) {
	for field := range strings.FieldsSeq(fields) {
		name, inner, nested := strings.Cut(field, ":")
		if !nested {
			all = append(all, []string{name})
			continue
		}
		inner, isList := strings.CutPrefix(inner, "[]")
		if isList {
			name += "[]"
		}
		if consulStructs[inner] == "" {
			panic("consulStructs lacks " + inner)
		}
		for _, path := range fieldPaths(consulStructs[inner]) {
			if name != "" {
				path = append([]string{name}, path...)
			}
			all = append(all, path)
		}
	}
	return all
}

// wireValues has a value of each type that a field can have. The last one is a time.
var wireValues = []any{
	true, 7, "x", []any{"x"}, []any{7}, map[string]any{"x": "x"}, map[string]any{"x": nil},
	"\x01\x00\x00\x00\x0e\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff",
}

// isDecoded reports whether a value at the end of a path changes what a server decodes.
func isDecoded(t *testing.T, typ reflect.Type, path []string) bool {
	decode := func(innermost map[string]any) (any, error) {
		message := innermost
		for _, step := range slices.Backward(path[:len(path)-1]) {
			if name, isList := strings.CutSuffix(step, "[]"); isList {
				message = map[string]any{name: []any{message}}
			} else {
				message = map[string]any{step: message}
			}
		}
		var b []byte
		if err := codec.NewEncoderBytes(&b, msgpack()).Encode(message); err != nil {
			t.Fatal(err)
		}
		request := reflect.New(typ).Interface()
		return request, codec.NewDecoderBytes(b, msgpack()).Decode(request)
	}
	without, err := decode(map[string]any{})
	if err != nil {
		t.Fatal(err)
	}
	return slices.ContainsFunc(wireValues, func(value any) bool {
		with, err := decode(map[string]any{path[len(path)-1]: value})
		return err == nil && !reflect.DeepEqual(with, without)
	})
}

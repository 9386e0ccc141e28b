package server_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"maps"
	"testing"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// This file has the objects and the requests of TestEveryFieldOfARequestCounts.

// IDs of the objects of fillForFields.
const (
	someSession = "aaaaaaaa-0000-0000-0000-000000000001"
	someQuery   = "aaaaaaaa-0000-0000-0000-000000000002"
	somePolicy  = "aaaaaaaa-0000-0000-0000-000000000003"
	someRole    = "aaaaaaaa-0000-0000-0000-000000000004"
	someToken   = "aaaaaaaa-0000-0000-0000-000000000005"
	someSecret  = "aaaaaaaa-0000-0000-0000-000000000006"
	someRule    = "aaaaaaaa-0000-0000-0000-000000000007"
	someArea    = "aaaaaaaa-0000-0000-0000-000000000008"
	rootToken   = "aaaaaaaa-0000-0000-0000-000000000009"
	loginToken  = "aaaaaaaa-0000-0000-0000-000000000010"
	loginSecret = "aaaaaaaa-0000-0000-0000-000000000011"
)

// filledAt is the index of all these objects.
const filledAt = 100

var jwtKey, jwtSettings = func() (*ecdsa.PrivateKey, map[string]any) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		panic(err)
	}
	public := string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
	return key, map[string]any{"JWTSupportedAlgs": []any{"ES256"}, "JWTValidationPubKeys": []any{public}, "BoundAudiences": []any{"lictor"}}
}()

func coordinateAt(seconds float64) *coordinate.Coordinate {
	c := coordinate.NewCoordinate(coordinate.DefaultConfig())
	c.Vec[0] = seconds
	return c
}

// fillForFields returns a server with objects that differ in everything that a request can select.
func fillForFields(t *testing.T) (*server.Methods, *servertest.FakeRaft) {
	e, r := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", ACL: access.Settings{Enabled: true, Node: "a"}})
	fill(t, r.FSM.State())
	return e, r
}

// fill stores the objects of fillForFields.
func fill(t *testing.T, s *state.Store) {
	const idx = filledAt
	w := s.Begin()
	var errs []error
	for i, status := range []string{wire.HealthPassing, wire.HealthWarning, wire.HealthCritical} {
		number := string(rune('1' + i))
		node := "n" + number
		errs = append(errs, w.EnsureRegistration(idx, &wire.RegisterRequest{
			Node: node, Address: "10.0.0." + number, NodeMeta: map[string]string{"rack": number},
			Service: &wire.NodeService{ID: "web", Service: "web", Address: "10.1.0." + number, Tags: []string{"v" + number}},
			Checks:  []*wire.HealthCheck{{CheckID: "alive", Status: status, ServiceID: "web"}, {CheckID: "disk", Status: wire.HealthPassing}},
		}))
		w.CoordinateBatchUpdate(idx, []*wire.Coordinate{{Node: node, Coord: coordinateAt(float64(i))}})
	}
	for _, key := range []string{"dir/a", "dir/sub/b"} {
		_, err := w.KVS(idx, wire.KVSet, &wire.DirEntry{Key: key, Value: []byte("1")})
		errs = append(errs, err)
	}
	w.PutConsulObject(idx, state.KindConfigEntry, "service-defaults/web", map[string]any{"Name": "web"})
	w.PutConsulObject(idx, state.KindConfigEntry, "service-intentions/web", map[string]any{"Name": "web", "Sources": []any{
		map[string]any{"Name": "db", "Action": "allow", "LegacyID": someRule},
	}})
	errs = append(errs,
		w.AreaSet(idx, &wire.Area{ID: someArea, PeerDatacenter: "dc2"}),
		w.JoinTokenCreate(idx, &wire.JoinToken{ID: "t", Hash: make([]byte, 32)}),
		w.SessionCreate(idx, &wire.Session{ID: someSession, Node: "n1", Behavior: wire.SessionRelease}),
		w.PreparedQueryCreate(idx, &wire.PreparedQuery{ID: someQuery, Name: "q", Service: wire.ServiceQuery{Service: "web", Near: "n1"}}),
		w.PreparedQueryCreate(idx, &wire.PreparedQuery{
			ID: someRole, Name: "any-", Template: wire.QueryTemplate{Type: wire.TemplateNamePrefix},
			Service: wire.ServiceQuery{Service: "web${agent.segment}", Near: "_agent"},
		}),
	)
	w.Commit()
	policy, role := []wire.ACLLink{{ID: somePolicy}}, []wire.ACLLink{{ID: someRole}}
	if err := errors.Join(
		errors.Join(errs...),
		s.ACLPolicySet(idx, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{
			{ID: somePolicy, Name: "p", Rules: `key "dir/a" { policy = "read" }`}, {ID: rootToken, Name: "all", Rules: everything},
		}}),
		s.ACLRoleSet(idx, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: someRole, Name: "r", Policies: policy}}}),
		s.ACLAuthMethodSet(idx, &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt", Config: jwtSettings}}}),
		s.ACLBindingRuleSet(idx, &state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{
			{ID: someRule, AuthMethod: "m", BindType: "role", BindName: "r"},
		}}),
		s.ACLTokenSet(idx, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{
			{AccessorID: rootToken, SecretID: servertest.RootSecret, Policies: []wire.ACLLink{{ID: rootToken}}},
			{AccessorID: someToken, SecretID: someSecret, Policies: policy, Roles: role},
			{AccessorID: loginToken, SecretID: loginSecret, Local: true, AuthMethod: "m", Roles: role},
		}}),
	); err != nil {
		t.Fatal(err)
	}
}

const everything = `acl = "write" operator = "write" keyring = "write" key_prefix "" { policy = "write" } node_prefix "" { policy = "write" }
	service_prefix "" { policy = "write" } session_prefix "" { policy = "write" } query_prefix "" { policy = "write" }`

// examples has requests of one method. Those without a token get one that permits everything.
type examples struct {
	requests []any
	reply    func() any // nil if the method cannot be called from within the process
	// ownFieldsInSource is for handlers that need gossip, Raft, a CA or a third party. The test only looks whether the source of the
	// server selects their fields.
	ownFieldsInSource bool
	shuffles          bool // the order of the answer may be random
}

// canTry reports whether a call can show the effect of a field.
func (m examples) canTry(f leafField) bool {
	if m.ownFieldsInSource {
		return f.isCommon()
	}
	return m.reply != nil
}

func (m examples) shuffled() examples {
	m.shuffles = true
	return m
}

func called[Reply any](requests ...any) examples {
	return examples{requests: requests, reply: func() any { return new(Reply) }}
}

// partlyCalled gives the request a token that is refused, so that the call ends before the handler.
func partlyCalled(request any) examples {
	if r, ok := request.(wire.WithToken); ok {
		r.SetToken(someSecret)
	}
	return examples{requests: []any{request}, reply: noReply, ownFieldsInSource: true}
}

func noReply() any { return nil }

func inSource[Request any]() examples { return examples{requests: []any{new(Request)}} }

// forwardedAsTheyAre has the methods whose requests go to a leader that runs Consul with all their fields, or are refused.
var forwardedAsTheyAre = []string{
	"ConfigEntry.Apply", "ConfigEntry.Delete", "ConfigEntry.ResolveServiceConfig", "Intention.Apply",
	"ACL.Apply", "ACL.Get", "ACL.List", "ACL.GetPolicy",
}

// requestExamples has a row for each method, and for the two exchanges that are not RPC calls.
func requestExamples() map[string]examples {
	all := map[string]examples{
		"Subscribe": inSource[subscribe.Request](),
		"Snapshot":  inSource[wire.SnapshotRequest](),
	}
	for _, part := range []map[string]examples{catalogExamples(), keyExamples(), accessExamples(), clusterExamples(), meshExamples()} {
		maps.Copy(all, part)
	}
	return all
}

var (
	nearN3       = wire.QuerySource{Datacenter: "dc1", Node: "n3"}
	ofDatacenter = &wire.DCSpecificRequest{Source: nearN3}
	ofNode       = &wire.NodeSpecificRequest{Node: "n1"}
)

func catalogExamples() map[string]examples {
	web := wire.ServiceSpecificRequest{ServiceName: "web", Source: nearN3}
	var plain, encoded []any
	for _, r := range []wire.ServiceSpecificRequest{
		web, {ServiceName: "web"}, {ServiceName: "web", TagFilter: true, ServiceTag: "v1"}, {ServiceName: "web", TagFilter: true, ServiceTags: []string{"v1"}},
	} {
		plain, encoded = append(plain, &r), append(encoded, &wire.ServiceNodesJSONRequest{ServiceSpecificRequest: r})
	}
	query := wire.PreparedQuery{Name: "new", Service: wire.ServiceQuery{Service: "web"}}
	query.Service.Failover.Targets = []wire.QueryFailoverTarget{{Datacenter: "dc2"}}
	critical := wire.ServiceQuery{Service: "web", Tags: []string{"v3"}, IgnoreCheckIDs: []string{"alive"}}
	execute := []any{
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q", Limit: 1, Source: nearN3},
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q", Source: wire.QuerySource{Node: "_ip", Ip: "10.0.0.2"}},
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "any-name", Agent: nearN3},
	}
	return map[string]examples{
		"Catalog.Register": called[wire.Empty](&wire.RegisterRequest{
			Node: "n1", Address: "10.0.0.9", Service: &wire.NodeService{Service: "db", Weights: &wire.Weights{Passing: 1}},
			Check: &wire.HealthCheck{CheckID: "one"}, Checks: []*wire.HealthCheck{{CheckID: "other"}},
		}),
		"Catalog.Deregister":      called[wire.Empty](&wire.DeregisterRequest{Node: "n2"}),
		"Catalog.ListDatacenters": called[[]string](&wire.DatacentersRequest{}),
		"Catalog.ListNodes":       called[wire.IndexedNodes](ofDatacenter),
		"Catalog.ListServices":    called[wire.IndexedServices](ofDatacenter),
		"Catalog.ServiceList":     called[wire.IndexedServiceList](ofDatacenter),
		"Catalog.ServiceNodes":    called[wire.IndexedServiceNodes](plain...),
		"Catalog.AddressOwners":   called[wire.AddressOwners](&wire.ServiceSpecificRequest{ServiceAddress: "10.0.0.1"}),
		"Catalog.NodeServices":    called[wire.IndexedNodeServices](ofNode),
		"Catalog.NodeServiceList": called[wire.IndexedNodeServiceList](ofNode),

		"Health.ChecksInState":    called[wire.IndexedHealthChecks](&wire.ChecksInStateRequest{State: wire.HealthAny, Source: nearN3}),
		"Health.NodeChecks":       called[wire.IndexedHealthChecks](ofNode),
		"Health.ServiceChecks":    called[wire.IndexedHealthChecks](plain...),
		"Health.ServiceNodes":     called[wire.IndexedCheckServiceNodes](plain...),
		"Health.ServiceNodesJSON": called[wire.EncodedAnswer](encoded...),
		"Health.Servers":          called[wire.ServerProblems](ofDatacenter),
		"Health.Failing":          called[wire.IndexedFailing](ofDatacenter),

		"Internal.NodeInfo": called[wire.IndexedNodeDump](ofNode),
		"Internal.NodeDump": called[wire.IndexedNodeDump](ofDatacenter),
		"Internal.ServiceDump": called[wire.IndexedCheckServiceNodes](
			&wire.ServiceDumpRequest{Source: nearN3}, &wire.ServiceDumpRequest{UseServiceKind: true, ServiceKind: "connect-proxy"}),
		"Internal.CatalogOverview": called[wire.CatalogOverview](ofDatacenter),

		"Coordinate.Update":          partlyCalled(&wire.CoordinateUpdateRequest{Node: "n1", Coord: coordinateAt(1)}),
		"Coordinate.ListDatacenters": called[[]wire.DatacenterMap](&wire.Empty{}),
		"Coordinate.ListNodes":       called[wire.IndexedCoordinates](ofDatacenter),
		"Coordinate.Node":            called[wire.IndexedCoordinates](ofNode),

		"PreparedQuery.Apply":   called[string](&wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: query}),
		"PreparedQuery.Get":     called[wire.IndexedPreparedQueries](&wire.PreparedQuerySpecificRequest{QueryID: someQuery}),
		"PreparedQuery.List":    called[wire.IndexedPreparedQueries](ofDatacenter),
		"PreparedQuery.Explain": called[wire.PreparedQueryExplainResponse](execute...),
		"PreparedQuery.Execute": called[wire.PreparedQueryExecuteResponse](execute...).shuffled(),
		"PreparedQuery.ExecuteRemote": called[wire.PreparedQueryExecuteResponse](
			&wire.PreparedQueryExecuteRemoteRequest{Query: wire.PreparedQuery{Service: query.Service}, Limit: 1},
			&wire.PreparedQueryExecuteRemoteRequest{Query: wire.PreparedQuery{Service: critical}}).shuffled(),
	}
}

func keyExamples() map[string]examples {
	key := wire.DirEntry{Key: "dir/a", RaftIndex: wire.RaftIndex{ModifyIndex: filledAt}}
	node := wire.Node{Node: "n1", Address: "10.0.0.9", RaftIndex: key.RaftIndex}
	service := wire.NodeService{ID: "web", Service: "web", Weights: &wire.Weights{Passing: 1}, RaftIndex: key.RaftIndex}
	check := wire.HealthCheck{Node: "n1", CheckID: "disk", RaftIndex: key.RaftIndex}
	var writes, reads []any
	for _, op := range []*wire.TxnOp{
		{KV: &wire.TxnKVOp{Verb: wire.KVCAS, DirEnt: key}},
		{KV: &wire.TxnKVOp{Verb: wire.KVLock, DirEnt: wire.DirEntry{Key: "dir/a", Session: someSession}}},
		{Node: &wire.TxnNodeOp{Verb: wire.VerbCAS, Node: node}},
		{Service: &wire.TxnServiceOp{Verb: wire.VerbCAS, Node: "n1", Service: service}},
		{Check: &wire.TxnCheckOp{Verb: wire.VerbCAS, Check: check}},
		{Session: &wire.TxnSessionOp{Verb: wire.VerbDelete, Session: wire.Session{ID: someSession}}},
	} {
		writes = append(writes, &wire.TxnRequest{Ops: []*wire.TxnOp{op}})
	}
	for _, op := range []*wire.TxnOp{
		{KV: &wire.TxnKVOp{Verb: wire.KVCheckIndex, DirEnt: key}},
		{KV: &wire.TxnKVOp{Verb: wire.KVCheckSession, DirEnt: key}},
		{Node: &wire.TxnNodeOp{Verb: wire.VerbGet, Node: node}},
		{Service: &wire.TxnServiceOp{Verb: wire.VerbGet, Node: "n1", Service: service}},
		{Check: &wire.TxnCheckOp{Verb: wire.VerbGet, Check: check}},
	} {
		reads = append(reads, &wire.TxnReadRequest{Ops: []*wire.TxnOp{op}})
	}
	session := []any{&wire.SessionSpecificRequest{SessionID: someSession}, &wire.SessionSpecificRequest{Session: someSession}}
	return map[string]examples{
		"KVS.Apply": called[bool](
			&wire.KVSRequest{Op: wire.KVCAS, DirEnt: key}, &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: "dir/a", Session: someSession}}),
		"KVS.Get":      called[wire.IndexedDirEntries](&wire.KeyRequest{Key: "dir/a"}),
		"KVS.List":     called[wire.IndexedDirEntries](&wire.KeyRequest{Key: "dir/"}),
		"KVS.ListKeys": called[wire.IndexedKeyList](&wire.KeyListRequest{Prefix: "dir/", Seperator: "/"}),
		"Txn.Apply":    called[wire.TxnResponse](writes...),
		"Txn.Read":     called[wire.TxnReadResponse](reads...),

		"Session.Apply": called[string](
			&wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", ServiceChecks: []wire.ServiceCheckID{{ID: "alive"}}}},
			&wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: someSession}}),
		"Session.Renew":        called[wire.IndexedSessions](session...),
		"Session.Get":          called[wire.IndexedSessions](session...),
		"Session.List":         called[wire.IndexedSessions](session...),
		"Session.NodeSessions": called[wire.IndexedSessions](ofNode),
	}
}

func setting[T any](objects ...T) (requests []any) {
	for _, o := range objects {
		requests = append(requests, &wire.ACLSetRequest[T]{Object: o})
	}
	return requests
}

func deleting[T any](id string) examples {
	return called[wire.ACLDeleteReply](&wire.ACLDeleteRequest[T]{ID: id})
}

func reading[T any](id, name string) examples {
	return called[wire.ACLReadReply[T]](&wire.ACLReadRequest[T]{ID: id}, &wire.ACLReadRequest[T]{Name: name})
}

func listing[T any]() examples { return called[wire.ACLListReply[T]](&wire.ACLListRequest{}) }

func batchReading[T any](id string) examples {
	return called[wire.ACLListReply[T]](&wire.ACLBatchReadRequest[T]{IDs: []string{id}})
}

func accessExamples() map[string]examples {
	own := wire.QueryOptions{Token: someSecret}
	policies, roles := []wire.ACLLink{{Name: "p"}}, []wire.ACLLink{{Name: "r"}}
	identities := wire.ACLIdentities{
		ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}},
		NodeIdentities:    []*wire.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc1"}},
		TemplatedPolicies: []*wire.ACLTemplatedPolicy{{TemplateName: "builtin/service", TemplateVariables: &wire.ACLTemplateVariables{Name: "web"}}},
	}
	return map[string]examples{
		"ACL.BootstrapTokens": partlyCalled(&wire.ACLBootstrapRequest{}),
		"ACL.TokenSet": called[wire.ACLToken](
			&wire.ACLSetRequest[wire.ACLToken]{Create: true, Object: wire.ACLToken{Policies: policies, Roles: roles, ACLIdentities: identities}},
			&wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: someToken}}),
		"ACL.TokenClone":  called[wire.ACLToken](setting(wire.ACLToken{AccessorID: someToken})...),
		"ACL.TokenDelete": deleting[wire.ACLToken](someToken),
		"ACL.TokenRead": called[wire.ACLTokenReadReply](
			&wire.ACLTokenReadRequest{TokenID: someToken, TokenIDType: "accessor"}, &wire.ACLTokenReadRequest{TokenID: someSecret, TokenIDType: "secret"}),
		"ACL.TokenList":      listing[wire.ACLToken](),
		"ACL.TokenBatchRead": batchReading[wire.ACLToken](someToken),
		"ACL.AgentToken":     partlyCalled(&wire.ACLAgentTokenRequest{Node: "n1"}),
		"ACL.TokensUsed":     partlyCalled(&wire.ACLTokensUsedRequest{}),

		"ACL.PolicySet":       called[wire.ACLPolicy](setting(wire.ACLPolicy{Name: "new"})...),
		"ACL.PolicyDelete":    deleting[wire.ACLPolicy](somePolicy),
		"ACL.PolicyRead":      reading[wire.ACLPolicy](somePolicy, "p"),
		"ACL.PolicyList":      listing[wire.ACLPolicy](),
		"ACL.PolicyBatchRead": batchReading[wire.ACLPolicy](somePolicy),
		"ACL.PolicyResolve":   called[wire.ACLPolicyResolveReply](&wire.ACLPolicyResolveRequest{PolicyIDs: []string{somePolicy}, QueryOptions: own}),

		"ACL.RoleSet":       called[wire.ACLRole](setting(wire.ACLRole{Name: "new", Policies: policies, ACLIdentities: identities})...),
		"ACL.RoleDelete":    deleting[wire.ACLRole](someRole),
		"ACL.RoleRead":      reading[wire.ACLRole](someRole, "r"),
		"ACL.RoleList":      listing[wire.ACLRole](),
		"ACL.RoleBatchRead": batchReading[wire.ACLRole](someRole),
		"ACL.RoleResolve":   called[wire.ACLRoleResolveReply](&wire.ACLRoleResolveRequest{RoleIDs: []string{someRole}, QueryOptions: own}),

		"ACL.AuthMethodSet":    called[wire.ACLAuthMethod](setting(wire.ACLAuthMethod{Name: "new", Type: "jwt", Config: jwtSettings})...),
		"ACL.AuthMethodDelete": deleting[wire.ACLAuthMethod]("m"),
		"ACL.AuthMethodRead":   reading[wire.ACLAuthMethod]("m", "m"),
		"ACL.AuthMethodList":   listing[wire.ACLAuthMethod](),

		"ACL.BindingRuleSet": called[wire.ACLBindingRule](setting(wire.ACLBindingRule{
			AuthMethod: "m", BindType: "templated-policy", BindName: "builtin/service", BindVars: &wire.ACLTemplateVariables{Name: "web"},
		})...),
		"ACL.BindingRuleDelete": deleting[wire.ACLBindingRule](someRule),
		"ACL.BindingRuleRead":   reading[wire.ACLBindingRule](someRule, someRule),
		"ACL.BindingRuleList":   listing[wire.ACLBindingRule](),

		"ACL.Login":        partlyCalled(&wire.ACLLoginRequest{}),
		"ACL.Logout":       called[wire.ACLDeleteReply](&wire.ACLDeleteRequest[wire.ACLToken]{WriteRequest: wire.WriteRequest{Token: loginSecret}}),
		"ACL.RenewLogin":   partlyCalled(&wire.ACLRenewLoginRequest{}),
		"ACL.OIDCAuthURL":  partlyCalled(&wire.ACLOIDCAuthURLRequest{}),
		"ACL.OIDCCallback": partlyCalled(&wire.ACLOIDCCallbackRequest{}),

		"ACL.Authorize": called[[]wire.ACLAuthorization](&wire.ACLAuthorizeRequest{
			Requests: []wire.ACLAuthorization{{Resource: "key", Segment: "dir/a", Access: "read"}}, QueryOptions: own,
		}),
		"ACL.Permitted": called[wire.ACLPermittedReply](
			&wire.ACLPermittedRequest{Resource: "key", Segment: "dir/a", Without: somePolicy},
			&wire.ACLPermittedRequest{Resource: "key", Segment: "dir/a"},
			&wire.ACLPermittedRequest{Resource: "key", For: "dc2", DefaultPolicy: "allow"}),
		"ACL.ReplicationStatus": called[wire.ACLReplicationStatus](ofDatacenter),
		"ACL.Report":            partlyCalled(&wire.ACLReportRequest{}),
		"ACL.Needs":             inSource[wire.ACLNeedsRequest](),
		"ACL.Observed":          inSource[wire.ACLObservedRequest](),
	}
}

func clusterExamples() map[string]examples {
	nothing := inSource[wire.Empty]()
	return map[string]examples{
		"Status.WriteMark": called[wire.WriteMark](&wire.WriteMarkRequest{}),

		"Status.Ping": nothing, "Status.CallerAddress": nothing, "Status.RaftStats": nothing, "Authority.Key": nothing, "Secure.WANKeys": nothing,
		"Status.ProbeDisk": nothing, "Verification.Begin": nothing, "Verification.Digests": inSource[wire.DigestsRequest](),

		"Status.Leader":             called[string](ofDatacenter),
		"Status.Peers":              called[[]string](ofDatacenter),
		"Agent.Monitor":             inSource[wire.MonitorRequest](),
		"Internal.AgentInfo":        called[wire.NodeStatus](ofDatacenter),
		"Internal.EventFire":        partlyCalled(&wire.EventFireRequest{}),
		"Internal.KeyringOperation": partlyCalled(&wire.KeyringRequest{}),
		"Internal.StateEncryption":  inSource[wire.SelfReport](),

		"Operator.RaftGetConfiguration":      called[wire.RaftConfiguration](ofDatacenter),
		"Operator.RaftRemovePeerByAddress":   partlyCalled(&wire.RaftRemovePeerRequest{}),
		"Operator.RaftRemovePeerByID":        partlyCalled(&wire.RaftRemovePeerRequest{}),
		"Operator.ForceLeave":                partlyCalled(&wire.ForceLeaveRequest{}),
		"Operator.TransferLeader":            partlyCalled(&wire.TransferLeaderRequest{}),
		"Operator.AutopilotGetConfiguration": called[wire.AutopilotConfig](ofDatacenter),
		"Operator.AutopilotSetConfiguration": partlyCalled(&wire.AutopilotSetConfigRequest{}),
		"Operator.ServerHealth":              called[wire.AutopilotHealth](ofDatacenter),
		"Operator.AutopilotState":            called[wire.AutopilotState](ofDatacenter),
		"Operator.Usage":                     {requests: []any{&wire.UsageRequest{}}, reply: noReply, ownFieldsInSource: true},
		"Operator.AreaApply":                 partlyCalled(&wire.AreaRequest{Op: wire.AreaDelete, Area: wire.Area{ID: someArea}}),
		"Operator.AreaList":                  called[wire.IndexedAreas](ofDatacenter),
		"Operator.AreaMembers":               partlyCalled(&wire.AreaSpecificRequest{}),
		"Operator.AreaJoin":                  partlyCalled(&wire.AreaSpecificRequest{ID: someArea, Addresses: []string{"127.0.0.1"}}),
		"Operator.AreaTryTLS":                partlyCalled(&wire.AreaSpecificRequest{}),
		"Operator.EncryptionStatus":          partlyCalled(&wire.EncryptionRequest{}),
		"Operator.EncryptionStatements":      partlyCalled(&wire.EncryptionRequest{}),
		"Operator.VerifyEncryption":          partlyCalled(&wire.VerifyEncryptionRequest{}),

		"ConnectCA.Roots":                 called[wire.IndexedCARoots](ofDatacenter),
		"ConnectCA.SignIntermediate":      partlyCalled(&wire.SignRequest{}),
		"ConnectCA.Sign":                  partlyCalled(&wire.SignRequest{}),
		"AutoEncrypt.Sign":                inSource[wire.SignRequest](),
		"AutoConfig.InitialConfiguration": inSource[wire.AutoConfigRequest](),

		"Authority.Join":            inSource[wire.JoinRequest](),
		"Authority.Renew":           inSource[wire.RenewRequest](),
		"Authority.CreateToken":     partlyCalled(&wire.CreateJoinTokenRequest{}),
		"Authority.RevokeToken":     partlyCalled(&wire.RevokeJoinTokenRequest{ID: "t"}),
		"Authority.Revoke":          partlyCalled(&wire.RevokeRequest{Node: "n1"}),
		"Authority.TrustDatacenter": partlyCalled(&wire.TrustDatacenterRequest{JoinToken: "token"}),
		"Authority.ListMembers":     called[wire.RosterList](ofDatacenter),
		"Authority.ListTokens":      called[wire.IndexedJoinTokens](ofDatacenter),
		"Authority.UseCA":           partlyCalled(&wire.UseCARequest{}),
		"Authority.RotateCA":        partlyCalled(&wire.RotateCARequest{}),
		"Authority.DropOldCAs":      partlyCalled(&wire.DropOldCAsRequest{}),

		"Roster.Enlist":     inSource[wire.EnlistRequest](),
		"Roster.Write":      partlyCalled(&wire.WriteRowRequest{EnlistRequest: wire.EnlistRequest{Node: "n1"}}),
		"Roster.Statements": inSource[wire.KnownStatements](),
		"Roster.Sign":       partlyCalled(&wire.SignStatementRequest{}),

		"Secure.Plan":       called[wire.SecurePlanReply](&wire.SecurePlanRequest{}),
		"Secure.Confirm":    partlyCalled(&wire.SecureConfirmation{}),
		"Secure.Adopt":      inSource[wire.AdoptRequest](),
		"Secure.Set":        partlyCalled(&wire.SecureSetRequest{Target: wire.SecureReady}),
		"Secure.Status":     partlyCalled(&wire.SecureStatusRequest{}),
		"Secure.GossipKey":  inSource[wire.GossipKeyRequest](),
		"Secure.KeyPhase":   partlyCalled(&wire.KeyPhaseRequest{}),
		"Secure.RotateKeys": partlyCalled(&wire.RotateKeysRequest{}),
		"Secure.Evict":      partlyCalled(&wire.EvictRequest{Node: "n1"}),
		"Takeover.Finish":   partlyCalled(&wire.FinishTakeoverRequest{}),
	}
}

func meshExamples() map[string]examples {
	entry := &wire.ConfigEntryQuery{Kind: "service-defaults", Name: "web"}
	ends := &wire.IntentionEnds{SourceName: "db", DestinationName: "web"}
	return map[string]examples{
		"ConfigEntry.Get":     called[wire.ConfigEntryReply](entry),
		"ConfigEntry.List":    called[wire.ConfigEntryList](entry),
		"ConfigEntry.ListAll": called[wire.AllConfigEntries](entry),
		"Intention.List":      called[wire.IndexedIntentions](&wire.IntentionQuery{}),
		"Intention.Get":       called[wire.IndexedIntentions](&wire.IntentionQuery{IntentionID: someRule}, &wire.IntentionQuery{Exact: ends}),
		"Intention.Match": called[wire.IntentionMatches](&wire.IntentionQuery{
			Match: &wire.IntentionMatch{Type: wire.BySource, Entries: []wire.IntentionService{{Name: "db"}}},
		}),
		"Intention.Check":            called[wire.IntentionVerdict](&wire.IntentionQuery{Check: ends}),
		"ConnectCA.ConfigurationGet": called[wire.CAConfiguration](ofDatacenter),
		"Takeover.Kept":              called[wire.EncodedAnswer](&wire.MeshDataRequest{What: "service-defaults", Name: "web"}),
	}
}

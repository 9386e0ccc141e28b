package server_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"testing"

	"github.com/hashicorp/serf/coordinate"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file has what the column examples in methods_test.go is made of: the objects on the server, and the longer requests.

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
	forwarded         bool // see forwardedAsItIs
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

// called is for a method that works on a server without gossip, Raft or a CA.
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

// inSource is for a method that cannot be called from within the process.
func inSource[Request any]() examples { return examples{requests: []any{new(Request)}} }

// forwardedAsItIs is for a method whose requests go to a leader that runs Consul with all their fields, or are refused.
var forwardedAsItIs = examples{forwarded: true}

// requestExamples returns the column examples of the methods that have some.
func requestExamples() map[string]examples {
	all := map[string]examples{}
	for name, m := range methodTable() {
		if len(m.examples.requests) > 0 {
			all[name] = m.examples
		}
	}
	return all
}

// Parts of requests.
var (
	nearN3            = wire.QuerySource{Datacenter: "dc1", Node: "n3"}
	ofDatacenter      = &wire.DCSpecificRequest{Source: nearN3}
	ofNode            = &wire.NodeSpecificRequest{Node: "n1"}
	criticalInstances = wire.ServiceQuery{Service: "web", Tags: []string{"v3"}, IgnoreCheckIDs: []string{"alive"}}

	storedKey     = wire.DirEntry{Key: "dir/a", RaftIndex: wire.RaftIndex{ModifyIndex: filledAt}}
	storedNode    = wire.Node{Node: "n1", Address: "10.0.0.9", RaftIndex: storedKey.RaftIndex}
	storedService = wire.NodeService{ID: "web", Service: "web", Weights: &wire.Weights{Passing: 1}, RaftIndex: storedKey.RaftIndex}
	storedCheck   = wire.HealthCheck{Node: "n1", CheckID: "disk", RaftIndex: storedKey.RaftIndex}

	webDefaults = &wire.ConfigEntryQuery{Kind: "service-defaults", Name: "web"}
	dbToWeb     = &wire.IntentionEnds{SourceName: "db", DestinationName: "web"}

	withOwnToken   = wire.QueryOptions{Token: someSecret}
	policyLinks    = []wire.ACLLink{{Name: "p"}}
	roleLinks      = []wire.ACLLink{{Name: "r"}}
	someIdentities = wire.ACLIdentities{
		ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}},
		NodeIdentities:    []*wire.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc1"}},
		TemplatedPolicies: []*wire.ACLTemplatedPolicy{{TemplateName: "builtin/service", TemplateVariables: &wire.ACLTemplateVariables{Name: "web"}}},
	}
)

func instanceRequests() []any {
	return []any{
		&wire.ServiceSpecificRequest{ServiceName: "web", Source: nearN3},
		&wire.ServiceSpecificRequest{ServiceName: "web"},
		&wire.ServiceSpecificRequest{ServiceName: "web", TagFilter: true, ServiceTag: "v1"},
		&wire.ServiceSpecificRequest{ServiceName: "web", TagFilter: true, ServiceTags: []string{"v1"}},
	}
}

func failingOverQuery() wire.PreparedQuery {
	query := wire.PreparedQuery{Name: "new", Service: wire.ServiceQuery{Service: "web"}}
	query.Service.Failover.Targets = []wire.QueryFailoverTarget{{Datacenter: "dc2"}}
	return query
}

func executeRequests() []any {
	return []any{
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q", Limit: 1, Source: nearN3},
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "q", Source: wire.QuerySource{Node: "_ip", Ip: "10.0.0.2"}},
		&wire.PreparedQueryExecuteRequest{QueryIDOrName: "any-name", Agent: nearN3},
	}
}

func transactionWrites() (writes []any) {
	for _, op := range []*wire.TxnOp{
		{KV: &wire.TxnKVOp{Verb: wire.KVCAS, DirEnt: storedKey}},
		{KV: &wire.TxnKVOp{Verb: wire.KVLock, DirEnt: wire.DirEntry{Key: "dir/a", Session: someSession}}},
		{Node: &wire.TxnNodeOp{Verb: wire.VerbCAS, Node: storedNode}},
		{Service: &wire.TxnServiceOp{Verb: wire.VerbCAS, Node: "n1", Service: storedService}},
		{Check: &wire.TxnCheckOp{Verb: wire.VerbCAS, Check: storedCheck}},
		{Session: &wire.TxnSessionOp{Verb: wire.VerbDelete, Session: wire.Session{ID: someSession}}},
	} {
		writes = append(writes, &wire.TxnRequest{Ops: []*wire.TxnOp{op}})
	}
	return writes
}

func transactionReads() (reads []any) {
	for _, op := range []*wire.TxnOp{
		{KV: &wire.TxnKVOp{Verb: wire.KVCheckIndex, DirEnt: storedKey}},
		{KV: &wire.TxnKVOp{Verb: wire.KVCheckSession, DirEnt: storedKey}},
		{Node: &wire.TxnNodeOp{Verb: wire.VerbGet, Node: storedNode}},
		{Service: &wire.TxnServiceOp{Verb: wire.VerbGet, Node: "n1", Service: storedService}},
		{Check: &wire.TxnCheckOp{Verb: wire.VerbGet, Check: storedCheck}},
	} {
		reads = append(reads, &wire.TxnReadRequest{Ops: []*wire.TxnOp{op}})
	}
	return reads
}

func sessionRequests() []any {
	return []any{&wire.SessionSpecificRequest{SessionID: someSession}, &wire.SessionSpecificRequest{Session: someSession}}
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

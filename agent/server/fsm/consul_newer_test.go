package fsm_test

import (
	"bytes"
	"encoding/json"
	"reflect"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
)

// This file has what Consul writes since 1.22.

// consulEntry returns a log entry that is encoded without the types of package wire.
func consulEntry(t *testing.T, idx uint64, kind fsm.MessageType, body any) *raft.Log {
	t.Helper()
	b := bytes.NewBuffer([]byte{byte(kind)})
	handle := &codec.MsgpackHandle{}
	if err := codec.NewEncoder(b, handle).Encode(body); err != nil {
		t.Fatal(err)
	}
	return &raft.Log{Index: idx, Type: raft.LogCommand, Data: b.Bytes()}
}

// restored returns a state machine that has restored a snapshot of f.
func restored(t *testing.T, f *fsm.FSM) *fsm.FSM {
	t.Helper()
	next := newFSM(t)
	if err := restore(next, snapshot(t, f)); err != nil {
		t.Fatal(err)
	}
	return next
}

// The entries about feature gates are skipped without a warning. The system metadata that has them in a
// snapshot stays.
func TestFeatureGates(t *testing.T) {
	const featureGates, systemMetadata = 45 | 0x80, 31
	var log bytes.Buffer
	f := fsm.New(hclog.New(&hclog.LoggerOptions{Output: &log}))
	kept := map[string]any{"Key": "feature-gates", "Value": `{"some-feature":true}`}
	gates := consulEntry(t, 2, featureGates, map[string]any{"Policy": map[string]any{"some-feature": true}})
	f.ApplyBatch([]*raft.Log{consulEntry(t, 1, systemMetadata, map[string]any{"Op": "upsert", "Entry": kept}), gates})
	if err := fsm.CheckEntry(gates.Data); err != nil || log.Len() > 0 {
		t.Errorf("%v, and the log has %q", err, &log)
	}
	f = restored(t, f)
	if _, list := f.State().ConsulObjects(nil, systemMetadata); len(list) != 1 || !reflect.DeepEqual(list[0].Body, kept) {
		t.Errorf("the snapshot has %+v", list)
	}
	if found, byLictor := examineLog(t, snapshot(t, f), gates); byLictor || len(found.Refused) > 0 {
		t.Errorf("the data cannot be taken over: %t, %+v", byLictor, found)
	}
}

// The client module names the fields. They survive the log and a snapshot.
func TestNewerFieldsAreKept(t *testing.T) {
	ports := api.ServicePorts{{Name: "http", Port: 80, Default: true}, {Name: "metrics", Port: 9090}}
	service := api.AgentService{
		ID: "web", Service: "web", Ports: ports,
		Proxy: &api.AgentServiceConnectProxyConfig{LocalServicePorts: ports, Upstreams: []api.Upstream{{DestinationName: "db", DestinationPort: "sql"}}},
		AI: &api.AgentServiceAI{
			Role:           "ai-agent",
			InferenceModel: &api.AgentAIInferenceModel{Protocol: "p", Path: "/m", Defaults: &api.AgentAIModelDefaults{MaxTokens: 9, Temperature: 0.5}},
			MCPServer:      &api.AgentAIMCPServer{Transport: "t", Path: "/s", ProtocolVersion: "1"},
			Agent: &api.AgentAIAgent{
				Inference:   &api.AgentAIAgentInference{Specialization: []string{"code"}, Vendor: "v"},
				MCP:         &api.AgentAIAgentMCP{Port: 1, HITL: &api.AgentAIAgentMCPHITL{Port: 2, ApprovalTimeout: "1m"}},
				RateLimits:  &api.AgentAIAgentRateLimits{ToolCallsPerMinute: 3, ToolCallsPerHour: 4},
				Interceptor: &api.AgentAIAgentInterceptor{Port: 5},
			},
		},
	}
	config := map[string]any{"OIDCLogoutURL": "https://id.example.com/out", "OIDCPostLogoutRedirectURIs": []any{"https://ui.example.com"}}
	f := newFSM(t)
	for _, result := range f.ApplyBatch([]*raft.Log{
		consulEntry(t, 1, fsm.Register, map[string]any{"Node": "n", "Address": "10.0.0.1", "Service": service}),
		consulEntry(t, 2, fsm.ACLAuthMethod, map[string]any{"AuthMethods": []any{map[string]any{"Name": "sso", "Type": "oidc", "TokenNameFormat": "x-${value.user}", "Config": config}}}),
		consulEntry(t, 3, fsm.ACLToken, map[string]any{"Tokens": []any{map[string]any{"AccessorID": "a", "SecretID": "s", "Name": "deploy", "Hash": []byte("of Consul")}}}),
	}) {
		if err, ok := result.(error); ok {
			t.Fatal(err)
		}
	}
	s := restored(t, f).State()

	_, node := s.NodeServices(nil, "n")
	text, err := json.Marshal(node.Services["web"])
	if err != nil {
		t.Fatal(err)
	}
	var got api.AgentService
	if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual([]any{got.Ports, got.Proxy, got.AI}, []any{service.Ports, service.Proxy, service.AI}) {
		t.Errorf("the service is %s, %v", text, err)
	}
	if _, m := s.ACLAuthMethod(nil, "sso"); m == nil || m.TokenNameFormat != "x-${value.user}" || !reflect.DeepEqual(m.Config, config) {
		t.Errorf("the auth method is %+v", m)
	}
	if _, token := s.ACLToken(nil, "a"); token == nil || token.Name != "deploy" || string(token.Hash) != "of Consul" {
		t.Errorf("the token is %+v", token)
	}
}

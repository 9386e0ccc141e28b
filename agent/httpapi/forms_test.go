package httpapi

import (
	"context"
	"encoding/json"
	"io"
	"testing"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// replying answers every call with the same reply, which is in JSON.
type replying struct {
	*fake
	reply string
}

func (b replying) AccessControl() handler.AccessControl { return handler.AccessControl{Enabled: true} }

func (b replying) RPC(_ context.Context, _ string, _, reply any) error {
	return json.Unmarshal([]byte(b.reply), reply)
}

func (b replying) Keyring(context.Context, *wire.KeyringRequest) (reply *wire.KeyringResponses, err error) {
	err = json.Unmarshal([]byte(b.reply), &reply)
	return reply, err
}

// These answers are types of the client module. A new release of it must not change them.
func TestAnswersInTypesOfTheClientModule(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ path, reply, want string }{
		{
			"/v1/operator/autopilot/configuration",
			`{"CleanupDeadServers":true,"LastContactThreshold":1500,"MaxTrailingLogs":2,"MinQuorum":3,"RedundancyZoneTag":"z","DisableUpgradeMigration":true,"UpgradeVersionTag":"u","CreateIndex":4,"ModifyIndex":5}`,
			`{"CleanupDeadServers":true,"LastContactThreshold":"1.5µs","MaxTrailingLogs":2,"MinQuorum":3,"ServerStabilizationTime":"0s","RedundancyZoneTag":"z","DisableUpgradeMigration":true,"UpgradeVersionTag":"u","CreateIndex":4,"ModifyIndex":5}`,
		},
		{
			"/v1/operator/autopilot/health",
			`{"Healthy":true,"FailureTolerance":1,"Servers":[{"ID":"i","Name":"n","Address":"a","SerfStatus":1,"Version":"v","Leader":true,"LastContact":2000000,"LastTerm":3,"LastIndex":4,"Voter":true,"StableSince":"2026-01-02T04:00:00+01:00","DiskFull":true},{"Healthy":true}]}`,
			`{"Healthy":true,"FailureTolerance":1,"Servers":[{"ID":"i","Name":"n","Address":"a","SerfStatus":"alive","Version":"v","Leader":true,"LastContact":"2ms","LastTerm":3,"LastIndex":4,"Healthy":false,"Voter":true,"StableSince":"2026-01-02T03:00:00Z","DiskFull":true},{"ID":"","Name":"","Address":"","SerfStatus":"none","Version":"","Leader":false,"LastContact":"0s","LastTerm":0,"LastIndex":0,"Healthy":true,"Voter":false,"StableSince":"0001-01-01T00:00:00Z"}]}`,
		},
		{"/v1/operator/autopilot/health", `{}`, `{"Healthy":false,"FailureTolerance":0,"Servers":[]}`},
		{
			"/v1/operator/autopilot/state",
			`{"Healthy":true,"FailureTolerance":1,"OptimisticFailureTolerance":2,"Leader":"l","Voters":["i"],"Servers":{"i":{"ID":"i","Name":"n","Address":"a","NodeStatus":"alive","Version":"v","LastContact":2000000,"LastTerm":3,"LastIndex":4,"Healthy":true,"StableSince":"2026-01-02T04:00:00+01:00","Status":"leader","Meta":{"k":"v"},"NodeType":"voter"},"r":{"ReadReplica":true}}}`,
			`{"Healthy":true,"FailureTolerance":1,"OptimisticFailureTolerance":2,"Servers":{"i":{"ID":"i","Name":"n","Address":"a","NodeStatus":"alive","Version":"v","LastContact":"2ms","LastTerm":3,"LastIndex":4,"Healthy":true,"StableSince":"2026-01-02T03:00:00Z","ReadReplica":false,"Status":"leader","Meta":{"k":"v"},"NodeType":"voter"},"r":{"ID":"","Name":"","Address":"","NodeStatus":"","Version":"","LastContact":"0s","LastTerm":0,"LastIndex":0,"Healthy":false,"StableSince":"0001-01-01T00:00:00Z","ReadReplica":true,"Status":"","Meta":null,"NodeType":""}},"Leader":"l","Voters":["i"]}`,
		},
		{"/v1/operator/autopilot/state", `{}`, `{"Healthy":false,"FailureTolerance":0,"OptimisticFailureTolerance":0,"Servers":{},"Leader":"","Voters":null}`},
		{"/v1/operator/area", `{"Areas":[{"ID":"i","PeerDatacenter":"dc2","UseTLS":true,"CreateIndex":1}]}`, `[{"ID":"i","PeerDatacenter":"dc2","RetryJoin":[],"UseTLS":true}]`},
		{
			"/v1/coordinate/datacenters",
			`[{"Datacenter":"dc1","AreaID":"wan","Coordinates":[{"Node":"n","Segment":"s","Partition":"default","Coord":{"Vec":[1]}}]},{}]`,
			`[{"Datacenter":"dc1","AreaID":"wan","Coordinates":[{"Node":"n","Segment":"s","Coord":{"Vec":[1],"Error":0,"Adjustment":0,"Height":0}}]},{"Datacenter":"","AreaID":"","Coordinates":[]}]`,
		},
		{
			"/v1/operator/keyring",
			`{"Responses":[{"WAN":true,"Datacenter":"dc1","Segment":"s","Partition":"default","Messages":{"n":"m"},"Keys":{"k":1},"PrimaryKeys":{"k":2},"NumNodes":3},{}]}`,
			`[{"WAN":true,"Datacenter":"dc1","Segment":"s","Messages":{"n":"m"},"Keys":{"k":1},"PrimaryKeys":{"k":2},"NumNodes":3},{"WAN":false,"Datacenter":"","Segment":"","Keys":null,"PrimaryKeys":null,"NumNodes":0}]`,
		},
		{
			"/v1/acl/policies",
			`{"Objects":[{"ID":"i","Name":"n","Description":"d","Rules":"r","Datacenters":["dc1"],"Hash":"AQ==","CreateIndex":1,"ModifyIndex":2},{}]}`,
			`[{"ID":"i","Name":"n","Description":"d","Datacenters":["dc1"],"Hash":"AQ==","CreateIndex":1,"ModifyIndex":2},{"ID":"","Name":"","Description":"","Datacenters":null,"Hash":null,"CreateIndex":0,"ModifyIndex":0}]`,
		},
		{"/v1/acl/templated-policy/name/builtin/dns", ``, `{"TemplateName":"builtin/dns","Schema":"","Template":"\nnode_prefix \"\" {\n\tpolicy = \"read\"\n}\nservice_prefix \"\" {\n\tpolicy = \"read\"\n}\nquery_prefix \"\" {\n\tpolicy = \"read\"\n}","Description":"Lets an agent answer DNS queries for services, nodes and prepared queries"}`},
	} {
		a, err := New(Config{Backend: replying{newFake(t, 1), tc.reply}})
		must(t, err)
		got, err := io.ReadAll(serveOne(t, a, tc.path).Body)
		if err != nil || string(got) != tc.want {
			t.Errorf("%s: %v\n got %s\nwant %s", tc.path, err, got, tc.want)
		}
	}
}

package agent

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// An error that no server has caused does not count as a refusal: the registry then waits
// for a server.
func TestUnanswered(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{wire.ErrNoServers, true},
		{fmt.Errorf("rpc error making call: %w", rpc.RemoteError("No cluster leader")), true},
		{wire.ErrNotReady, true},
		{rpc.RemoteError("rpc error making call: Missing service registration"), false},
		{rpc.RemoteError("Permission denied"), false},
	} {
		if got := unanswered(c.err); got != c.want {
			t.Errorf("%v: %v", c.err, got)
		}
	}
}

// Programs read these fields by name, and expect these types.
func TestFieldsOfSelf(t *testing.T) {
	t.Parallel()
	n := startNode(t, false)
	text, err := json.Marshal(n.Self().DebugConfig)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		`"ConnectEnabled":false`, `"GRPCPort":-1`, `"ACLsEnabled":false`, `"EnableDebug":false`, `"DNSDomain":"consul."`,
		`"ClientAddrs":["` + n.ip + `"]`, `"lan":"` + n.ip + `"`, `"NodeID":"` + n.nodeID + `"`,
		`"PrometheusOpts":{"Expiration":"0s","Name":"consul"}`, `"MetricsPrefix":"consul"`, `"DisableHostname":false`,
		`"raft_min_free_disk_mb":`,
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("%s is not in %s", want, text)
		}
	}
	if strings.Contains(string(text), ":null") {
		t.Errorf("a list or a map is null in %s", text)
	}
}

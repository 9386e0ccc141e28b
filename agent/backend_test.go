package agent

import (
	"encoding/json"
	"strings"
	"testing"
)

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

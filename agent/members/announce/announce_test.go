package announce

import (
	"bytes"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"

	"lictor/agent/members"
	"lictor/agent/telemetry/logs"
	"lictor/tlsutil"
)

// If an operator's own tags leave no room for the posture, it is left out, and the log
// says so once. It comes back when there is room.
func TestPostureGivesWayToOtherTags(t *testing.T) {
	var out bytes.Buffer
	log, err := logs.New(logs.Options{Level: "INFO", Output: &out})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	a := New(log)
	tags := members.Tags{Role: members.RoleClient, Datacenter: "dc1", Encryption: members.Encryption{
		Gossip: tlsutil.Strict, Key: "00112233aabbccdd", RPC: tlsutil.Strict, Hostname: true, Role: "server", NotAfter: 20500}}

	now := map[string]string{"role": "consul", "use_tls": "1", "mine": "kept", "enc": "1:p::p:::"}
	got := a.replaceTags(now, tags)
	want := tags.Map()
	want["mine"] = "kept"
	if !maps.Equal(got, want) || want["enc"] != tags.Encryption.String() || now["role"] != "consul" {
		t.Errorf("the tags are %v, want %v", got, want)
	}
	for range 3 {
		got = a.replaceTags(map[string]string{"mine": strings.Repeat("x", memberlist.MetaMaxSize-100)}, tags)
		if _, there := got[members.EncryptionTag]; there || len(got["mine"]) == 0 {
			t.Errorf("the tags are %v", got)
		}
	}
	if n := strings.Count(out.String(), "no room"); n != 1 {
		t.Errorf("it was logged %d times: %s", n, out.String())
	}
	if got = a.replaceTags(now, tags); got[members.EncryptionTag] == "" {
		t.Error("it does not come back")
	}
}

// Other optional tags are dropped before the posture. The warning comes only when the posture itself is dropped.
func TestPostureWarningOnlyIfPostureIsDropped(t *testing.T) {
	var out bytes.Buffer
	log, err := logs.New(logs.Options{Level: "INFO", Output: &out})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	a := New(log)
	tags := members.Tags{Role: members.RoleClient, Datacenter: "dc1", FailingSink: "audit", AdoptionKey: "00112233aabbccdd",
		Encryption: members.Encryption{Gossip: tlsutil.Strict, RPC: tlsutil.Strict}}
	for size := range memberlist.MetaMaxSize {
		_, hasPosture := a.replaceTags(map[string]string{"mine": strings.Repeat("x", size)}, tags)[members.EncryptionTag]
		if warned := strings.Contains(out.String(), "no room"); warned == hasPosture {
			t.Fatalf("with a tag of %d bytes: posture announced: %v, warned: %v", size, hasPosture, warned)
		}
	}
}

package security

import (
	"strings"
	"testing"

	"lictor/agent/httpapi/trust"
)

// An agent that is to be evicted has chosen its name itself.
func TestEvictQuotesNamesInCommands(t *testing.T) {
	text, _ := evictionText("$(id)", &trust.Eviction{Known: true, GossipKey: &trust.KeyRotation{}})
	if want := "lictor evict -force '$(id)'"; !strings.Contains(text, want) {
		t.Errorf("there is no %s in:\n%s", want, text)
	}
}

func TestEvictListsOldTokens(t *testing.T) {
	e := &trust.Eviction{Known: true, Server: true, GossipKey: &trust.KeyRotation{Done: true}}
	if text, complete := evictionText("s2", e); !complete {
		t.Errorf("not complete without old tokens:\n%s", text)
	}
	e.KnowsAll, e.OldTokenCount, e.OldTokens = true, 5, []string{"id1", "id2"}
	if text, complete := evictionText("s2", e); complete || !strings.Contains(text, "\n  id1\n  id2\n  and 3 others") {
		t.Errorf("complete: %t\n%s", complete, text)
	}
}

// The name may be mistyped, or belong to a machine of another datacenter, which keeps all its access.
func TestEvictClaimsNothingAboutUnknownName(t *testing.T) {
	text, complete := evictionText("d1", &trust.Eviction{Datacenter: "dc1", Removed: true, GossipKey: &trust.KeyRotation{Done: true, Agents: 3}})
	for part, want := range map[string]bool{
		"no longer": false, "other agents": false, "dc1 has no record of d1": true, "on a server of that datacenter": true, "authority rotate": true,
	} {
		if strings.Contains(text, part) != want || complete {
			t.Errorf("want %q: %t; complete: %t\n%s", part, want, complete, text)
		}
	}
}

// The operator learns what -force costs before using it.
func TestEvictWarnsOfForce(t *testing.T) {
	text, _ := evictionText("c2", &trust.Eviction{Known: true, GossipKey: &trust.KeyRotation{}})
	if !strings.Contains(text, "is cut off") {
		t.Error(text)
	}
}

// Tokens that may have been on the machine are advice, and do not change the exit status.
func TestEvictNamesOtherTokens(t *testing.T) {
	for _, tokens := range [][]string{nil, {"id1 (web)"}} {
		text, complete := evictionText("c1", &trust.Eviction{Known: true, ServiceTokens: tokens, GossipKey: &trust.KeyRotation{Done: true}})
		if !complete || !strings.Contains(text, "stays valid") || strings.Contains(text, "\n  id1 (web)\n") != (tokens != nil) {
			t.Errorf("complete: %t\n%s", complete, text)
		}
	}
}

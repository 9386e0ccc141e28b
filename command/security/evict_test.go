package security

import (
	"strings"
	"testing"

	"lictor/agent/httpapi"
)

// An agent that is to be evicted has chosen its name itself.
func TestEvictQuotesNamesInCommands(t *testing.T) {
	text, _ := evictionText("$(id)", &httpapi.Eviction{Known: true, GossipKey: &httpapi.KeyRotation{}})
	if want := "lictor evict -force '$(id)'"; !strings.Contains(text, want) {
		t.Errorf("there is no %s in:\n%s", want, text)
	}
}

func TestEvictListsOldTokens(t *testing.T) {
	e := &httpapi.Eviction{Known: true, Server: true, GossipKey: &httpapi.KeyRotation{Done: true}}
	if text, complete := evictionText("s2", e); !complete {
		t.Errorf("not complete without old tokens:\n%s", text)
	}
	e.KnowsAll, e.OldTokenCount, e.OldTokens = true, 5, []string{"id1", "id2"}
	if text, complete := evictionText("s2", e); complete || !strings.Contains(text, "\n  id1\n  id2\n  and 3 others") {
		t.Errorf("complete: %t\n%s", complete, text)
	}
}

package security

import (
	"strings"
	"testing"

	"lictor/agent/httpapi"
)

// An agent that is to be evicted has chosen its name itself.
func TestEvictQuotesNamesInCommands(t *testing.T) {
	text, _ := evictionText("$(id)", &httpapi.Eviction{Known: true, GossipKey: &httpapi.KeyRotation{}})
	for _, want := range []string{"lictor evict -force '$(id)'", "lictor force-leave -prune '$(id)'"} {
		if !strings.Contains(text, want) {
			t.Errorf("there is no %s in:\n%s", want, text)
		}
	}
}

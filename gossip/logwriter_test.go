package gossip

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// The usual log says who has come and gone, but not whose tags have changed.
func TestLevelsOfMemberEvents(t *testing.T) {
	for event, level := range map[string]string{"Join": "INFO", "Leave": "INFO", "Failed": "INFO", "Reap": "INFO", "Update": "DEBUG"} {
		var out strings.Builder
		log := hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Debug, DisableTime: true})
		newLogger(log, testLink()).Printf("[INFO] serf: EventMember%s: n1", event)
		if !strings.HasPrefix(out.String(), "["+level+"]") {
			t.Errorf("logged %q, want the level %s", &out, level)
		}
	}
}

package agent

import (
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

// An agent runs without what is wrong in its files, and says what it leaves out. A reload does not
// refuse the same faults again, but it refuses new ones, because the agent still has what was
// there before.
func TestAgentRunsWithoutWhatIsWrong(t *testing.T) {
	t.Parallel()
	n := newFiles(t, true)
	service := func(name string, more keys) keys {
		s := keys{"name": name, "port": 1}
		for k, v := range more {
			s[k] = v
		}
		return s
	}
	wrong := keys{
		"log_file": n.path("missing/agent.log"), "pid_file": n.path("missing/agent.pid"),
		"raft_snapshot_interval": "0s",
		"services":               []keys{service("good", nil), service("bad", keys{"check": keys{"interval": "1s"}}), service("everywhere", keys{"address": "0.0.0.0"})},
		"checks":                 []keys{{"id": "lost", "name": "lost", "ttl": "1m", "service_id": "nothing"}, {"id": "kept", "name": "kept", "ttl": "1m"}},
	}
	n.put(wrong)
	n.build(n.loadMember)
	n.start()
	services, checks := n.registry.Services(), n.registry.Checks()
	if len(services) != 3 || services["good"] == nil || services["everywhere"] == nil || services["everywhere"].Address != "" {
		t.Errorf("services %v", services)
	}
	if len(checks) != 2 || checks["kept"] == nil || !strings.Contains(checks["service:bad"].Output, "TTL must be > 0") {
		t.Errorf("checks %v", checks)
	}
	expect.Eventually(t, "an error about log_file", func() bool { return strings.Contains(n.log.String(), "will try again: output=log_file") })
	for _, want := range []string{"pid_file: ", `service "bad"`, `service "nothing" does not exist`, "raft_snapshot_interval"} {
		found := false
		for line := range strings.Lines(n.log.String()) {
			found = found || strings.Contains(line, "[ERROR]") && strings.Contains(line, want)
		}
		if !found {
			t.Errorf("no error in the log says %q", want)
		}
	}
	if r := n.reloads(wrong, keys{"log_level": "info"}); !strings.Contains(strings.Join(r.Warnings, "\n"), `service "bad"`) {
		t.Errorf("a reload does not name what is still wrong: %q", r.Warnings)
	}
	wrong["services"] = []keys{service("good", keys{"port": "x"})}
	n.refuses([]string{"services[0].port"}, wrong)
}

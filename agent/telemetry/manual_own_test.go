package telemetry

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/rpc/wire"
	"lictor/test/harness/manual"
)

// This file generates the manual's tables of the metrics that appear with their first value, and so are not in documented.go.
// Their names come from the code that sets them.

// explanation is a row of the manual. It covers all metrics whose name matches the regular expression.
type explanation struct{ pattern, text string }

func TestManualEncryptionMetrics(t *testing.T) {
	m, err := Open(config.Telemetry{DisableHostname: true, FilterDefault: true}, Agent{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	Encryption(&wire.EncryptionReport{})
	names := map[string]bool{}
	for series := range m.Memory.recent(gaugeSeries) {
		name, _, _ := strings.Cut(series, ";")
		if strings.HasPrefix(name, "encryption.") {
			names[name] = true
		}
	}
	explain(t, "encryption", names, []explanation{
		{`.*\.(lan|rpc)\.posture`, "The step: 0 `plain`, 1 `ready`, 2 `sending`, 3 `strict`. A client has no RPC port, so 2 is strict for its RPC."},
		{`.*\.verify_server_hostname`, "1 if the agent verifies server names."},
		{`.*\.lan\.(plaintext|encrypted)`, "Accepted gossip, by `transport`: `udp` or `tcp`."},
		{`.*\.lan\.refused`, "Refused gossip, by `reason`: `plaintext`, an unknown `key`, or the `label` of another cluster."},
		{`.*\.accepted\.(plaintext|unverified|verified|refused)`, "Incoming connections. `refused` counts TLS and identity errors."},
		{`.*\.dialled\.(plaintext|unverified|verified|refused)`, "The same for outgoing connections."},
		{`.*\.(lan|accepted)\.probes`, "Tests by agents, `encryption verify` and `tls check`, which the other gauges omit. " +
			"An RPC test without a certificate counts as refused."},
		{`.*\.https?\.open`, "1 if other machines can reach the API over that protocol."},
		{`.*\.https\.verify_incoming`, "1 if HTTPS requires a client certificate."},
	})
}

// libraryMetrics belong to Raft and memberlist, whose metrics the manual does not list. Lictor sets them where it does their work.
var libraryMetrics = []string{
	"memberlist.queue.broadcasts", "memberlist.udp.received", "raft.rpc.requestPreVote", "raft.verify_leader",
	"raft.transition.heartbeat_timeout", "raft.transition.leader_lease_timeout",
}

func TestManualOtherMetrics(t *testing.T) {
	names := metricsInSource(t)
	for _, method := range wire.Methods {
		if len(method.Metric) > 0 {
			names[strings.Join(method.Metric, ".")] = true
		}
	}
	for _, m := range documented {
		delete(names, m.name)
	}
	for _, name := range libraryMetrics {
		delete(names, name)
	}
	explain(t, "other", names, []explanation{
		{`tls\.certificate_days_left`, "Days until a certificate chain expires, by `kind`: `rpc`, `https`, or `peer` (not from the cluster). " +
			"`ca` is the CA of the agent's certificate, or else the trusted CA that lasts longest."},
		{`raft\.disk_free`, "Free bytes on a server's disk."},
		{`consensus\.apply`, "Time to commit and apply a write, in ms."},
		{`acl\.dead_tokens`, "This agent's tokens that the servers do not know."},
		{`agent\.log\.dropped`, "Dropped log lines, by `output`."},
		{`limit\.refused`, "Refusals by a [limit](limits.md), by the name of the `limit`."},
		{`dns\.query`, "DNS queries, by `type`."},
		{`rpc\.(connections|open)`, "New and open RPC connections, by `direction` and `kind`: `plaintext`, `unverified` or `verified`."},
		{`rpc\.refused`, "Refused RPC connections and calls, including tests, by `reason`."},
		{`rpc\.subscribe`, "The same as `grpc.server.request.count`."},
		{`rpc\.rate_limit\.exceeded`, "Requests above a [rate limit](limits.md#requests-per-second), by `limit_type`, `op` and `mode`."},
		{`rpc\.rate_limit\.log_dropped`, "Those that were not logged."},
	})
}

// explain checks a table of the manual. Each metric needs an explanation that matches its whole name, and each explanation needs a metric.
func explain(t *testing.T, table string, names map[string]bool, explanations []explanation) {
	t.Helper()
	unexplained := slices.Sorted(maps.Keys(names))
	rows := [][]string{{"name", "meaning"}}
	for _, e := range explanations {
		covers := regexp.MustCompile("^(" + e.pattern + ")$").MatchString
		var covered []string
		for _, name := range unexplained {
			if covers(name) {
				covered = append(covered, "`"+name+"`")
			}
		}
		if len(covered) == 0 {
			t.Errorf("no metric matches %s", e.pattern)
		}
		unexplained = slices.DeleteFunc(unexplained, covers)
		rows = append(rows, []string{strings.Join(covered, ", "), e.text})
	}
	if len(unexplained) > 0 {
		t.Errorf("the manual lacks the metrics %q: explain them here or in documented.go, and run make docs", unexplained)
	}
	manual.Table(t, "reference/metrics.md", table, rows)
}

// constantKey matches a metric's key in a call of go-metrics, or in a variable whose name begins with "key".
var constantKey = regexp.MustCompile(`(?:\bmetrics\.\w+\(|\bkey\w+ += )\[\]string\{"([\w-]+(?:", "[\w-]+)*)"\}`)

// metricsInSource returns the names that constantKey finds in the agent's source. It misses those that a helper function builds.
func metricsInSource(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	collect := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(source), "/go-metrics") {
			return err
		}
		for _, match := range constantKey.FindAllStringSubmatch(string(source), -1) {
			names[strings.ReplaceAll(match[1], `", "`, ".")] = true
		}
		return nil
	}
	for _, folder := range []string{"agent", "gossip", "internal", "rpc", "tlsutil"} {
		if err := filepath.WalkDir(filepath.Join("..", "..", folder), collect); err != nil {
			t.Fatal(err)
		}
	}
	return names
}

//go:build linux && scale

// Package scale runs three real servers with thousands of client agents, and prints what each change of the whole cluster costs.
//
// The servers are processes. The clients are "light agents": agent.Agent values in the test's process, each with its own loopback
// address, data directory, certificate and connections. Only the gossip among them is simulated: see simulation.
//
// The test asserts states and counts. It prints times, and never fails because of one that is within -patience.
//
//	make test-scale                      5,000 agents
//	make test-scale AGENTS="500 5000"    both sizes, and how the servers' CPU time grows
//	make test-scale AGENTS=500 RUN=token/gossip-key ARGS=-profiles=/tmp/profiles
//
// 5,000 agents take 25 minutes, 20 GB of memory and 20,000 open files. A row fails after 25 minutes, which ARGS=-patience=1m changes. The
// clients share the processors with the servers, so compare the time of a row with the CPU time of the agents.
//
// Each client has one service and a blocking query for it, but no HTTP, DNS or local RPC. It joins without the member list, servers get
// each piece of news only once, and each row begins with quiet gossip. So the test does not show what gossip costs: make test-waves does.
// Clients do not hear each other, so each one announces its symptoms in new tags. With real gossip, most of them would stay quiet.
package scale

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

var (
	sizes    = flag.String("agents", "100", "numbers of client agents, separated by spaces")
	patience = flag.Duration("patience", 25*time.Minute, "how long a row may take before it counts as not finished")
	idleTime = flag.Duration("idle", 5*time.Second, "how long the idle cluster is measured")
	profiles = flag.String("profiles", "", "write CPU profiles of the leader and of the agents' process to this folder, for each row")
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func TestScale(t *testing.T) {
	var tables []*table
	for size := range strings.FieldsSeq(*sizes) {
		agents, err := strconv.Atoi(size)
		if err != nil || agents < instances || agents%instances != 0 {
			t.Fatalf("-agents: %q is not a multiple of %d", size, instances)
		}
		results := &table{agents: agents}
		tables = append(tables, results)
		t.Run(size, func(t *testing.T) {
			t.Run("token", func(t *testing.T) { testClusterWithTokens(t, results) })
			t.Run("plaintext", func(t *testing.T) { testClusterInPlaintext(t, results) })
		})
	}
	for _, results := range tables {
		results.print(os.Stdout, tables[0])
	}
}

// pollEvery is the pause between two looks at a condition.
const pollEvery = 50 * time.Millisecond

// await waits until done has returned nil for each item, or until ctx ends. It does not ask again about an item that is done,
// so it takes little time from the agents.
func await[T any](ctx context.Context, what string, items []T, done func(T) error) error {
	for i, item := range items {
		for err := done(item); err != nil; err = done(item) {
			select {
			case <-ctx.Done():
				return fmt.Errorf("waited for %s, and got as far as %d of %d: %w", what, i, len(items), errors.Join(context.Cause(ctx), err))
			case <-time.After(pollEvery):
			}
		}
	}
	return nil
}

// unless returns an error with the text if ok is false.
func unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// patiently returns a context that ends with the test, or after -patience.
func patiently(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), *patience)
	t.Cleanup(cancel)
	return ctx
}

//go:build linux && network

// Package network shows what programs notice when servers die and the network fails. Each cluster has three
// servers and client agents with default timers, and each agent has a network namespace of its own.
//
// The test program first starts itself again in new user, network, mount and PID namespaces. So no cluster has a
// route to anything else, and the kernel removes all agents, links and rules when the test ends or is killed.
//
//	make test-network                      all faults
//	make test-network-short                a few of them
//	make test-health                       what lictor health says of each fault, and of each working setup
//	make good-day DURATION=30m             counts elections while nothing fails
//	make bench-faults                      measures the times
//
// TestFaults runs each row of faults_test.go on an encrypted cluster three times: as it is, with access control, and with a second
// datacenter from which programs (package load) use the first. RUN=Faults/leader-frozen selects one row. All callers must have success
// while the fault lasts, no read may fail, and no lock may be lost. A write may fail only with the error that its outcome is unknown, and
// not at all if the leader is killed or frozen. After the fault, the cluster must become whole by itself.
//
// changes_test.go runs lictor secure, a change of the CA and lictor evict while a server is down. gossip_test.go has a leader without
// gossip, a first server without retry_join, and paths with a small MTU. The cluster "busy" of TestGoodDay takes the whole machine.
//
// The tests assert states, and leave times to the benchmarks. A request that fails while the machine is too busy is only logged, so run
// them on a quiet machine. They need no root, but skip themselves without user namespaces, unshare, iproute2 and nftables. The bridge drops
// packets, and the test itself delays them, because many kernels lack netem.
package network

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/isolated"
)

// clustersAtOnce suits two processors: a cluster waits most of the time.
const clustersAtOnce = 6

// unavailable is the reason why this machine cannot run the tests, or nil.
var unavailable error

func TestMain(m *testing.M) {
	flag.Parse()
	if isolated.Inside() {
		harness.Parallel(clustersAtOnce)
		os.Exit(harness.Main(m))
	}
	if unavailable = tryNamespaces(); unavailable != nil {
		os.Exit(m.Run())
	}
	if err := isolated.Rerun(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests in their namespaces:", err)
		os.Exit(1)
	}
}

// needNamespaces skips the test if this machine cannot run it.
func needNamespaces(t *testing.T) {
	t.Helper()
	if unavailable != nil {
		t.Skipf("this test needs user and network namespaces, and the packages iproute2, nftables and util-linux: %v", unavailable)
	}
}

// tryNamespaces uses each feature of the kernel that the tests need.
func tryNamespaces() error {
	const script = `ip netns add try && ip link add hub type bridge && ip link add outer type veth peer name inner netns try &&
		ip netns exec try nft 'add table ip try; add chain ip try in { type nat hook prerouting priority 0; }' &&
		nft 'add table bridge try; add chain bridge try through { type filter hook forward priority 0; }'`
	return isolated.Try(script)
}

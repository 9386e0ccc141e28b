package limits

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// TestLimitsFromEveryOrigin asks each limit from each kind of address. A limit must treat them alike, apart from the budget for DNS
// answers to public addresses. The traffic of an ordinary site must reach no limit at all.
//
// Only members may call the RPC port, so the trials for that port always come from the client's address.
func TestLimitsFromEveryOrigin(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	if !inPrivateNetwork(t) {
		return
	}
	otherHost := addOtherHost(t)
	for _, o := range []origin{
		{name: "loopback", network: "127.0.0."},
		{name: "the agent's own address", network: "192.168.7."},
		{name: "a bridge", network: "172.17.0.", host: otherHost},
		{name: "a private network", network: "10.1.2.", host: otherHost},
		{name: "a public address", network: "203.0.113.", host: otherHost, isPublic: true},
	} {
		t.Run(o.name, func(t *testing.T) {
			c := startCluster(t, setup{memory: 512 << 20, origin: o})
			c.tryOrdinaryLoads()
			c.tryTable()
		})
	}
}

// inPrivateNetwork returns true if the test has a network namespace of its own. Otherwise it runs the test again in one.
func inPrivateNetwork(t *testing.T) bool {
	const script, marker = "../private-network.sh", "LICTOR_TEST_ISOLATED"
	if os.Getenv(marker) != "" {
		return true
	}
	if out, err := exec.Command(script, "ip", "link", "add", "type", "veth").CombinedOutput(); err != nil {
		t.Skipf("this test needs user and network namespaces, and iproute2: %v: %s", err, out)
	}
	again := exec.Command(script, os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	again.Env = append(os.Environ(), marker+"=1")
	out, err := again.CombinedOutput()
	if passed := bytes.Contains(out, []byte("--- PASS: "+t.Name()+" ")); err != nil || !passed {
		t.Errorf("in its namespace: %v\n%s", err, out)
	}
	return false
}

// addOtherHost adds a network namespace with the addresses of the origins, and returns a function that runs work there. A socket stays
// in the namespace in which it was opened. The agents listen on loopback addresses, which route_localnet lets the other host reach.
func addOtherHost(t *testing.T) func(work func()) {
	jobs := make(chan func())
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine, and the namespace with the thread
		for {
			select {
			case job := <-jobs:
				job()
			case <-ctx.Done():
				return
			}
		}
	}()
	there := func(work func()) {
		done := make(chan struct{})
		jobs <- func() { defer close(done); work() }
		<-done
	}
	shell := func(script string) {
		if out, err := exec.Command("sh", "-ec", "sysctl() { echo 1 >/proc/sys/net/ipv4/conf/all/$1; }\n"+script).CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	}
	var thread int
	var err error
	there(func() { thread, err = syscall.Gettid(), syscall.Unshare(syscall.CLONE_NEWNET) })
	harness.Must(t, err)
	hosts := "$(seq " + strconv.Itoa(firstCaller) + " " + strconv.Itoa(lastCaller) + ")"
	shell(`sysctl route_localnet
		ip link add bridge0 type veth peer name eth0 netns ` + strconv.Itoa(thread) + `
		ip address add 172.17.0.1/16 dev bridge0 && ip link set bridge0 up
		ip route add default via 172.17.0.2
		for n in ` + hosts + `; do ip address add 192.168.7.$n/32 dev bridge0; done`)
	there(func() {
		shell(`sysctl route_localnet
			ip address add 172.17.0.2/16 dev eth0 && ip link set eth0 up
			ip route add default via 172.17.0.1
			for n in ` + hosts + `; do for network in 172.17.0 10.1.2 203.0.113; do ip address add $network.$n/32 dev eth0; done; done`)
	})
	return there
}

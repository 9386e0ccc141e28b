//go:build linux && month

// Package month checks that nothing on which a program relies changes by itself in the 35 days after an operator's command.
//
// Each command in commands_test.go gets a cluster with access control. Programs keep what they got there on the first day
// (programs_test.go), and use it after the command and on some later days, each time over a new connection. All of it must work, except
// what the command's row says that it takes away. That must be gone.
//
// The days pass by test/harness/wrongclock, which moves the wall clock of the running agents. Timers on the monotonic clock do not move.
// The leader looks for old CAs with such a timer, and when it starts, so all agents restart on day 35.
//
// The test leaves out:
//
//   - the other timers on the monotonic clock, such as the removal of failed members and the limit of a member's absence
//   - the dates of files, and so the automatic rotation of the gossip key
//   - the 35 days after a rollback, because Consul's clock cannot be moved. The test asks Consul whether the tokens expire instead
//   - requests that are under way during a command, which test/site has, and other datacenters
//
// The test needs Linux on amd64 with user namespaces, iproute2, and Consul.
//
//	make test-month RUN=rotate          some commands
//	make test-month AGAINST=c49219dd    the program of another commit
package month

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/isolated"
)

func TestMain(m *testing.M) {
	if !isolated.Inside() {
		if err := isolated.Rerun(); err != nil {
			fmt.Fprintln(os.Stderr, "the tests in their namespaces:", err)
			os.Exit(1)
		}
		return
	}
	if out, err := exec.Command("ip", "address", "add", "10.0.0.1/8", "dev", "lo").CombinedOutput(); err != nil { // see privateIP
		fmt.Fprintf(os.Stderr, "add private addresses: %v: %s", err, out)
		os.Exit(1)
	}
	harness.Parallel(len(commands)) // the clusters wait most of the time
	os.Exit(harness.Main(m))
}

// days are those on which the programs call. On the first, each certificate is due for renewal, but none has expired. There are only few,
// because an agent that renews again and again within minutes of real time doubles its pause each time.
var days = []int{2, 13, 24, 35}

// lastDay brings one more renewal, so that no agent has a certificate from before the restarts.
const lastDay = 37

func TestMonth(t *testing.T) {
	clocks := harness.WrongClocks(t)
	for _, command := range commands {
		t.Run(command.name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clocks)
			command.start(c)
			p := newPrograms(c, command.takes)
			p.collect()

			command.run(c)
			c.awaitActiveCA()
			p.collect()
			p.call("after the command")
			p.addMachine("after the command")
			if c.runsConsul() {
				p.checkTokensDoNotExpire()
				return
			}

			for _, n := range days {
				c.moveTo(n)
				p.call(fmt.Sprint("on day ", n))
			}
			c.letOldCAsGo()
			c.restart(c.client)
			c.moveTo(lastDay)
			const last = "after the restarts"
			p.call(last)
			p.useIdleToken(last)
			p.addMachine(last)
		})
	}
}

//go:build linux && network

package network

import (
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lictor/test/harness"
)

// This file has what can be done to the packets of a cluster. The bridge drops them, so no sender gets an error.
// Packets between the test and an agent do not cross the bridge, and always arrive.

// run runs a program with this input, and returns its output.
func run(input string, line ...string) (string, error) {
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s%s", line[0], err, input, out)
	}
	return string(out), nil
}

// onMachine runs a program in the network namespace of an agent.
func (c *cluster) onMachine(a *harness.Agent, input string, line ...string) {
	c.t.Helper()
	_, err := run(input, slices.Concat([]string{"ip", "netns", "exec", a.Link().Namespace}, line)...)
	harness.Must(c.t, err)
}

// nft runs commands of nftables in the namespace of the bridge, as one transaction.
func (c *cluster) nft(commands ...string) string {
	c.t.Helper()
	out, err := run(strings.Join(commands, "\n")+"\n", "nft", "-f", "-")
	harness.Must(c.t, err)
	return out
}

// table names the table of nftables that has the rules of this cluster.
func (c *cluster) table() string { return "bridge net" + strings.ReplaceAll(c.IP(0), ".", "_") }

// testIP is the address of the test on the bridge.
func (c *cluster) testIP() string { return c.IP(254) }

// wire prepares the bridge and the machines of all agents.
func (c *cluster) wire() {
	c.nft("add table "+c.table(), "add chain "+c.table()+" faults { type filter hook forward priority 0; }")
	for _, a := range c.Agents() {
		// The API and DNS listen on loopback, which is the default. The test's requests are passed on to there.
		rules := fmt.Sprintf(`table ip machine {
			chain test {
				type nat hook prerouting priority dstnat
				ip saddr %s meta l4proto { tcp, udp } th dport { 8500, 8501, 8600 } dnat to 127.0.0.1
			}
			chain in { type filter hook input priority 0; }
			chain out { type filter hook output priority 0; }
		}`, c.testIP())
		// Without gso_max_segs, up to 64 KB of TCP would cross the bridge as one packet.
		const script = `nft -f - && echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet && ip link set "$0" gso_max_segs 1`
		c.onMachine(a, rules+"\n", "sh", "-c", script, a.Link().Device)
	}
}

// addresses returns the addresses of agents as a set of nftables.
func addresses(agents ...*harness.Agent) string {
	var ips []string
	for _, a := range agents {
		ips = append(ips, a.IP)
	}
	return "{ " + strings.Join(ips, ", ") + " }"
}

// drop drops the packets between agents that fit one of the matches, which are in the language of nftables.
func (c *cluster) drop(matches ...string) {
	c.t.Helper()
	var rules []string
	for _, match := range matches {
		rules = append(rules, fmt.Sprintf("add rule %s faults ip saddr %s/24 %s counter drop", c.table(), c.IP(0), match))
	}
	c.nft(rules...)
}

// between returns the matches for the packets between an agent and others, in both directions.
func between(a *harness.Agent, others []*harness.Agent, match string) []string {
	return []string{
		fmt.Sprintf("ip saddr %s ip daddr %s %s", a.IP, addresses(others...), match),
		fmt.Sprintf("ip saddr %s ip daddr %s %s", addresses(others...), a.IP, match),
	}
}

// cut drops all packets between an agent and others.
func (c *cluster) cut(a *harness.Agent, others ...*harness.Agent) { c.drop(between(a, others, "")...) }

// isolate drops all packets from and to an agent.
func (c *cluster) isolate(a *harness.Agent) { c.cut(a, c.Agents()...) }

// blockPort drops the packets from and to an agent that have this port at either end.
func (c *cluster) blockPort(a *harness.Agent, port string) {
	const ports = "meta l4proto { tcp, udp } th "
	c.drop(slices.Concat(between(a, c.Agents(), ports+"sport "+port), between(a, c.Agents(), ports+"dport "+port))...)
}

// connect lets the packets between an agent and others pass, in spite of drop.
func (c *cluster) connect(a *harness.Agent, others ...*harness.Agent) {
	for _, match := range between(a, others, "") {
		c.nft("insert rule " + c.table() + " faults " + match + " accept")
	}
}

// reconnect removes all rules of drop.
func (c *cluster) reconnect() { c.nft("flush chain " + c.table() + " faults") }

var packetCounter = regexp.MustCompile(`counter packets (\d+)`)

// dropped returns how many packets the present rules of drop have dropped.
func (c *cluster) dropped() (packets int) {
	for _, m := range packetCounter.FindAllStringSubmatch(c.nft("list chain "+c.table()+" faults"), -1) {
		n, err := strconv.Atoi(m[1])
		harness.Must(c.t, err)
		packets += n
	}
	return packets
}

// forgetConnections acts like a stateful firewall in front of an agent that has restarted: it drops the packets of
// all TCP connections that exist, and lets new connections through.
func (c *cluster) forgetConnections(a *harness.Agent) {
	rules := fmt.Sprintf(`add rule ip machine out tcp flags syn ct mark set 1
		add rule ip machine in tcp flags syn ct mark set 1
		add rule ip machine in iifname %q ip saddr != %s meta l4proto tcp ct mark 0 drop
	`, a.Link().Device, c.testIP())
	c.onMachine(a, rules, "nft", "-f", "-")
}

// steer makes a client agent use this server. An agent picks its server by chance, and takes the next one when a
// call fails. So the other servers refuse the client until it has had an answer.
func (c *cluster) steer(client, server *harness.Agent) {
	rule := fmt.Sprintf("add rule ip machine out ip daddr != %s tcp dport %s reject with tcp reset\n", server.IP, harness.RPCPort)
	c.onMachine(client, rule, "nft", "-f", "-")
	c.await(client.Name+" to use "+server.Name, func() error {
		_, err := client.Get("/v1/catalog/nodes?stale")
		return err
	})
	c.onMachine(client, "", "nft", "flush chain ip machine out")
}

// clampTCP tells TCP on all machines the MTU of the path, as the MSS clamping of a router does. UDP does not learn it.
func (c *cluster) clampTCP(mtu int) {
	const headers = 40
	for _, a := range c.Agents() {
		c.onMachine(a, "", "ip", "route", "change", c.IP(0)+"/24", "dev", a.Link().Device, "src", a.IP, "advmss", strconv.Itoa(mtu-headers))
	}
}

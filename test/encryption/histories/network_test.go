package histories

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// This file drops packets between machines. Each history has an nftables table of its own. The test's own requests come from 127.0.0.1,
// so it reaches every agent.

// needPrivateNetwork ends the test unless loopback is the only interface that is up. That keeps its rules out of a real firewall.
func needPrivateNetwork(t *testing.T) {
	interfaces, err := net.Interfaces()
	harness.Must(t, err)
	if slices.ContainsFunc(interfaces, func(i net.Interface) bool { return i.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp }) {
		t.Fatal("This test needs a network namespace of its own: make test-disasters")
	}
}

// nft runs a script, in which TABLE stands for the table of the history.
func (h *history) nft(script string) {
	h.t.Helper()
	table := "ip history_" + strings.ReplaceAll(h.cluster.IP(0), ".", "_")
	if out, err := exec.Command("nft", strings.ReplaceAll(script, "TABLE", table)).CombinedOutput(); err != nil {
		h.t.Fatalf("nft %s: %v\n%s", script, err, out)
	}
}

func (h *history) createFirewall() {
	h.nft("add table TABLE; add chain TABLE out { type filter hook output priority 0; }")
	h.t.Cleanup(func() { h.nft("delete table TABLE") })
}

// gossipOnly limits a block to the LAN gossip port.
const gossipOnly = "meta l4proto { tcp, udp } th dport " + harness.LANPort

// block replaces all rules by one that drops the packets between two groups. match may limit it to some packets.
func (h *history) block(these, those []*machine, match string) {
	script := "flush chain TABLE out"
	if len(these) > 0 && len(those) > 0 {
		a, b := strings.Join(addresses(these), ","), strings.Join(addresses(those), ",")
		const rule = "; add rule TABLE out ip saddr { %s } ip daddr { %s } ip saddr . ip daddr != { %s } %s drop"
		var selves []string // an agent always reaches itself
		for _, ip := range addresses(these) {
			selves = append(selves, ip+" . "+ip)
		}
		script += fmt.Sprintf(rule, a, b, strings.Join(selves, ","), match) + fmt.Sprintf(rule, b, a, strings.Join(selves, ","), match)
	}
	h.nft(script)
}

// applyPartition separates the machines that are cut off from all others.
func (h *history) applyPartition() {
	all := slices.Concat(h.members, h.thieves)
	h.block(filter(all, isCutOff), filter(all, func(m *machine) bool { return !m.cutOff }), "")
}

// cutOff moves machines to the far side of the partition.
func (h *history) cutOff(machines ...*machine) {
	for _, m := range machines {
		h.record("cut off %s", m.Name)
		if m.running {
			m.knownServers, m.knownAddresses = h.servers(), addresses(h.servers())
		}
		m.cutOff = true
	}
	h.applyPartition()
}

// reconnect ends the partition, and every other block.
func (h *history) reconnect() {
	h.record("all links return")
	for _, m := range slices.Concat(h.members, h.thieves) {
		m.cutOff = false
	}
	h.applyPartition()
}

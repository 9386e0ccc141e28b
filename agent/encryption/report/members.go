package report

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strings"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// Member is the result for one agent.
type Member struct {
	Name, ID, Address string
	Server            bool
	Program, Module   string // "" if unknown
	Result            Result
	Tests             []Test
}

// Test is one thing that was tried on a member.
type Test struct {
	Pool   string // LAN, WAN or area
	Probe  string // as in "lictor encryption verify -json"
	Saw    string
	Passed bool
}

// agent has all facts about one member.
type agent struct {
	wire.EncryptionRow
	name      string
	tests     map[string]*proof.Member // by pool; only if it was tested there
	testKey   string                   // fingerprint of the gossip key with which the member was tested in the LAN pool
	inventory *wire.EncryptionInventory
	keyBits   map[string]int // the length of each gossip key that any member has listed, by fingerprint
	cluster   []*agent       // all agents, this one included
}

var (
	lan, wan = gossip.LAN.String(), gossip.WAN.String()
	pools    = []string{lan, wan, gossip.Area.String()}
)

// collectAgents returns the agents that appear in the rows of "lictor encryption status" or in proofs, the results of "lictor encryption
// verify", sorted by name. Each has its row, its tests and its inventory (its list of keys, certificates and listeners).
func collectAgents(rows []wire.EncryptionRow, proofs []*proof.Report) (list []*agent) {
	byName, keyBits := map[string]*agent{}, map[string]int{}
	add := func(row wire.EncryptionRow) *agent {
		a := &agent{EncryptionRow: row, name: row.Node + "." + row.Datacenter, tests: map[string]*proof.Member{}, keyBits: keyBits}
		byName[a.name] = a
		list = append(list, a)
		return a
	}
	for _, row := range rows {
		if row.Node != "" {
			add(encryption.WithoutStaleFields(row))
		}
	}
	for _, p := range proofs {
		for i := range p.Members {
			m := &p.Members[i]
			a := byName[m.Node()]
			if a == nil {
				a = add(wire.EncryptionRow{
					Node: strings.TrimSuffix(m.Node(), "."+m.Datacenter), Datacenter: m.Datacenter, Address: m.Address, Server: m.Server, Status: m.Status,
				})
			}
			if replacesTest(m, a.tests[m.Pool]) {
				a.tests[m.Pool] = m
			}
			if m.Pool == lan {
				a.testKey = p.Key
			}
			if m.Inventory != nil {
				a.inventory = cmp.Or(a.inventory, m.Inventory)
				maps.Copy(keyBits, m.Inventory.KeyBits)
			}
		}
	}
	slices.SortFunc(list, func(a, b *agent) int { return strings.Compare(a.name, b.name) })
	for _, a := range list {
		a.cluster = list
	}
	return list
}

// replacesTest reports whether newResult is kept instead of oldResult, which may be nil. Several datacenters test the WAN pool. The
// first failure is kept, whichever datacenter has seen it. Among successes, the result with the most checks is kept.
func replacesTest(newResult, oldResult *proof.Member) bool {
	switch {
	case len(newResult.Checks) == 0:
		return false
	case oldResult == nil:
		return true
	case !oldResult.Strict:
		return false
	}
	return !newResult.Strict || len(newResult.Checks) > len(oldResult.Checks)
}

// posture parses a posture from the agent's row. It returns Unknown if only an old gossip tag says that the agent encrypts, because
// an agent that does not answer may run with other settings by now.
func (a *agent) posture(stated string) tlsutil.Posture {
	p := tlsutil.ParsePosture(stated)
	answered := a.Report != nil || a.check(proof.Settings, pools...).OK
	if p >= tlsutil.Sending && !answered {
		return tlsutil.Unknown
	}
	return p
}

// check returns the result of a probe in the first of the pools that has it, or the zero value.
func (a *agent) check(probe string, pools ...string) proof.Check {
	for _, pool := range pools {
		if m := a.tests[pool]; m != nil {
			if i := slices.IndexFunc(m.Checks, func(c proof.Check) bool { return c.Probe == probe }); i >= 0 {
				return m.Checks[i]
			}
		}
	}
	return proof.Check{}
}

// inventoryOrEmpty returns the agent's inventory, which is empty if the agent has sent none.
func (a *agent) inventoryOrEmpty() *wire.EncryptionInventory {
	return cmp.Or(a.inventory, &wire.EncryptionInventory{})
}

// handshakes returns what the agent's ports have negotiated. Each result is nil if no test has completed a handshake.
func (a *agent) handshakes() (rpc, https *proof.Handshake) {
	for _, pool := range pools {
		if m := a.tests[pool]; m != nil {
			rpc, https = cmp.Or(rpc, m.RPC), cmp.Or(https, m.HTTPS)
		}
	}
	return rpc, https
}

// confirmed reports whether the agent has stated its settings twice, over TLS with a certificate and in its answer over gossip, and
// both statements agree on whether the agent is strict.
func (a *agent) confirmed() bool {
	c := a.check(proof.Settings, pools...)
	conclusive := c.OK || c.Disproves()
	return a.Report != nil && a.Certificate != "" && conclusive && c.OK == (len(a.weaknesses()) == 0)
}

// sourceOfSettings describes the source of what is known about the agent's settings.
func (a *agent) sourceOfSettings() string {
	switch {
	case a.confirmed():
		return "stated by the member itself"
	case a.Report != nil || a.inventory != nil:
		return "stated by the member, without proof of who it is"
	case a.Gossip != "" || a.RPC != "":
		return "last announced by the member, which did not answer"
	}
	return ""
}

// weaknesses returns why the agent is not strict, according to its own report or tag.
func (a *agent) weaknesses() []string {
	if a.Report != nil {
		if list := encryption.Weaknesses(a.Report); len(list) > 0 {
			return list
		}
	}
	if encryption.KnownNotStrict(&a.EncryptionRow) {
		return []string{"it has last announced settings that are not strict"}
	}
	return nil
}

// withoutAddress removes the agent's IP address from a text, so that the same finding about several members can be merged. For
// example, "at 10.0.0.1:8500" becomes "at port 8500".
func (a *agent) withoutAddress(text string) string {
	host, _, _ := net.SplitHostPort(a.Address)
	return strings.ReplaceAll(text, " "+net.JoinHostPort(host, ""), " port ")
}

// addMember judges an agent, and adds it with its findings. The result starts as Strict. The agent's own settings, each failed test,
// and a missing test can only make it worse.
func (r *Report) addMember(a *agent) {
	m := Member{Name: a.name, ID: a.ID, Address: a.Address, Server: a.Server, Program: program(a.Build), Result: Strict, Tests: []Test{}}
	worsen := func(result Result) {
		m.Result = results[min(slices.Index(results, m.Result), slices.Index(results, result))] // results has the worst first
	}
	d := r.datacenter(a.Datacenter)
	if a.Server {
		d.Servers++
	} else {
		d.Clients++
	}
	m.Module = a.inventoryOrEmpty().Module
	d.ClusterID = cmp.Or(d.ClusterID, a.inventoryOrEmpty().ClusterID)
	weaknesses := a.weaknesses()
	for _, why := range weaknesses {
		worsen(NotStrict)
		addFinding(&r.Findings, "Its own settings: "+a.withoutAddress(why), a.name)
	}
	for _, pool := range pools {
		if a.tests[pool] == nil {
			continue
		}
		for _, c := range a.tests[pool].Checks {
			isGossip := strings.HasPrefix(c.Probe, "gossip.")
			if pool != lan && !isGossip && c == a.check(c.Probe, lan) {
				continue // the test in the LAN pool has probed the same port, with the same result
			}
			m.Tests = append(m.Tests, Test{pool, c.Probe, c.Saw, c.OK})
			switch {
			case c.Disproves():
				worsen(NotStrict)
			case !c.OK:
				worsen(NotProven)
			}
			why := strings.ReplaceAll(a.withoutAddress(c.Why), "this agent", "the testing agent")
			switch plain := tlsutil.Plain.String(); {
			case why == "":
			case c.Probe == proof.Settings && len(weaknesses) > 0,
				c.Probe == proof.GossipKey && a.Gossip == plain,
				c.Probe == proof.RPCCall && a.RPC == plain:
				// The findings about the agent's own settings cover this.
			case c.Probe == proof.Settings:
				addFinding(&r.Findings, capital(why), a.name)
			case isGossip:
				addFinding(&r.Findings, "Test of "+pool+" gossip: "+why, a.name)
			default:
				addFinding(&r.Findings, "Test of its ports: "+why, a.name)
			}
		}
	}
	switch {
	case a.Status == "failed" && len(a.tests) == 0:
		worsen(Down)
		addFinding(&r.NotTested, "The member is down, or the others cannot reach it", a.name)
	case a.tests[lan] == nil:
		worsen(NotProven)
		addFinding(&r.NotTested, "The member was not tested from within its datacenter", a.name)
	case a.Server && a.GossipWAN != "" && a.tests[wan] == nil:
		addFinding(&r.NotTested, "WAN gossip was not tested, because only a server can do that. To include it, create the report on a server", a.name)
	}
	switch {
	case a.Source == wire.EncryptionFromNothing:
		addFinding(&r.NotTested, "The member runs Consul or another version of Lictor, and does not report its settings, "+
			"keys and certificates", a.name)
	case a.inventory == nil:
		addFinding(&r.NotTested, "The member did not report its certificates, key lengths, DNS port and local port", a.name)
	case a.inventory.Cut:
		addFinding(&r.NotTested, "The member trusts more CAs than are listed here", a.name)
	}
	r.Members = append(r.Members, m)
}

// program names the program of a member, given EncryptionRow.Build.
func program(build string) string {
	if v := lictorVersion(build); v != "" {
		return "Lictor " + v
	}
	if build == "" {
		return ""
	}
	return "Consul " + build
}

// lictorVersion returns the version of Lictor in an EncryptionRow.Build, or "" for another program. version.OfMember expects a whole
// gossip tag, in which that text follows a colon.
func lictorVersion(build string) string { return version.OfMember(":" + build) }

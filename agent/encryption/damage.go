package encryption

import (
	"fmt"
	"slices"
	"strings"

	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file makes sure that a verdict reports each cause once, with one piece of advice. One wrong setting breaks several kinds of traffic,
// and both ends of each connection report that.

// markManaged marks the agents of the datacenters in which the servers give out keys and certificates.
func markManaged(agents []*agent, secure []wire.SecureSummary) {
	secured, issuing := map[string]bool{}, map[string]bool{}
	for _, s := range secure {
		secured[s.Datacenter] = wire.ParseSecureStep(s.Step) >= wire.SecureReady
	}
	for _, a := range agents {
		issuing[a.Datacenter] = issuing[a.Datacenter] || a.Server && a.CertIssued
	}
	for _, a := range agents {
		hasOwnCertificate := a.Certificate != "" && !a.CertIssued // "lictor secure" keeps those, if the servers have such ones too
		a.managed = issuing[a.Datacenter] || secured[a.Datacenter] && !hasOwnCertificate
	}
}

// advice returns how to repair an agent that lacks a key, a certificate or a setting. byHand is the advice if its operator provides those.
// Like byHand, the result never lowers the security of another agent.
func (a *agent) advice(byHand string) string {
	create := "lictor join-token create"
	if a.Server {
		create += " -server"
	}
	token := "if that machine is yours and was not evicted, start it with a join token (on a server: " + create + ")"
	switch {
	case !a.managed:
		return byHand
	case a.CertIssued: // it catches up by itself
		return "if this persists, and " + token
	case !a.alive:
		return token + ". If it will not come back: lictor force-leave -prune " + shell.Argument(a.Node)
	}
	return token + ", instead of its own keys and certificates"
}

// agentID identifies an agent among all datacenters.
type agentID struct{ node, dc string }

func (a *agent) id() agentID { return agentID{a.Node, a.Datacenter} }

// causes collects the findings of a verdict about traffic that fails.
type causes struct {
	agents           map[agentID]*agent
	damage, warnings []wire.EncryptionFinding
	// The traffic for which there is a finding about an agent, and about an address.
	ofAgent map[agentID]trafficSet
	ofHost  map[string]trafficSet
	// withHost is the traffic for which a finding quotes some agent's fault with an address.
	withHost map[string]trafficSet
	isUp     map[string]bool // for the address of each agent, whether a live agent has it
}

// trafficSet is a set of the kinds of traffic that have separate settings.
type trafficSet uint8

const (
	inGossip trafficSet = 1 << iota // of both pools
	inRPC
)

// findCauses returns one finding for each cause, and marks the agents that are broken. gossipDamage and rpcDamage follow from the
// settings of the agents. The failures that agents have recorded add only what those do not explain: as damage if they partition an
// agent, and otherwise as warnings.
func findCauses(agents []*agent, gossipDamage, rpcDamage []wire.EncryptionFinding) (damage, warnings []wire.EncryptionFinding) {
	c := causes{
		agents: map[agentID]*agent{}, isUp: map[string]bool{},
		ofAgent: map[agentID]trafficSet{}, ofHost: map[string]trafficSet{}, withHost: map[string]trafficSet{},
	}
	for _, a := range agents {
		c.agents[a.id()] = a
		c.isUp[a.host()] = c.isUp[a.host()] || a.alive
	}
	for _, f := range gossipDamage {
		c.addDamage(f, inGossip)
	}
	for _, f := range rpcDamage {
		c.addDamage(f, inRPC)
	}
	reporting := filter(agents, func(a *agent) bool { return a.Report != nil })
	for _, apart := range []bool{true, false} { // a partition explains what the peers report
		for _, a := range reporting {
			for _, t := range a.Report.Troubles {
				if t.Apart == apart && IsRecent(t.Last) {
					c.addFault(a, t)
				}
			}
		}
	}
	return c.damage, c.warnings
}

// addDamage adds a finding, unless its agent has one for that traffic already.
func (c *causes) addDamage(f wire.EncryptionFinding, traffic trafficSet) {
	a := c.agents[agentID{f.Node, f.Datacenter}]
	if c.ofAgent[a.id()]&traffic != 0 {
		return
	}
	if a.managed { // one join token repairs both
		traffic = inGossip | inRPC
	}
	c.ofAgent[a.id()] |= traffic
	c.ofHost[a.host()] |= traffic
	c.damage, a.broken = append(c.damage, f), true
}

// addFault adds a failure that an agent has recorded, unless a finding about either end explains it.
func (c *causes) addFault(a *agent, t wire.EncryptionTrouble) {
	traffic := inGossip
	if t.Traffic == "rpc" {
		traffic = inRPC
	}
	if (c.ofAgent[a.id()]|c.ofHost[t.Peer])&traffic != 0 {
		return
	}
	// Each agent that is cut off needs a repair of its own, unless it is the peer that the whole cluster has lost.
	isUp, isMember := c.isUp[t.Peer]
	if isAboutPeer := !t.Apart || isMember && !isUp; isAboutPeer && c.withHost[t.Peer]&traffic != 0 {
		return
	}
	peer, when := strings.TrimSpace(t.Node+" "+t.Peer), ago(t.Last)
	if t.Last.From != "" {
		when += " from " + t.Last.From
	}
	switch {
	case t.Apart && traffic == inRPC:
		c.addDamage(a.finding("its RPCs to every server fail. The last failure with %s was %s: %s", peer, when, t.Reason), inRPC)
		return
	case t.Apart:
		a.broken = true
		if !a.Server { // a client that is refused fails with each peer that it tries
			c.ofAgent[a.id()] |= inGossip
		}
		c.damage = append(c.damage,
			a.finding("its gossip with %s failed, and it does not see that agent as alive (last %s): %s", peer, when, t.Reason))
	default:
		c.warnings = append(c.warnings,
			a.finding("%s with %s failed (%s, last %s): %s", t.Traffic, peer, plural.Count(t.Count, "time"), when, t.Reason))
	}
	c.withHost[t.Peer] |= traffic
}

// findingLines returns findings in words. Agents with the same finding share a line.
func findingLines(findings []wire.EncryptionFinding) (lines []string) {
	for i, f := range findings {
		isSame := func(o wire.EncryptionFinding) bool {
			return o.Why == f.Why && o.Datacenter == f.Datacenter && o.Node != ""
		}
		switch {
		case f.Node == "":
			lines = append(lines, FindingText(f))
		case slices.IndexFunc(findings, isSame) == i:
			lines = append(lines, fmt.Sprintf("%s: %s", FindingNames(filter(findings, isSame)), f.Why))
		}
	}
	return lines
}

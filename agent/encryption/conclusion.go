package encryption

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the sentences that sum up a verdict. The command line and all web pages use them, so that they agree.

// CloseHTTP is the flag of "lictor secure" that closes plain HTTP to other machines.
const CloseHTTP = "-api=only-https"

// Conclusion sums up how a cluster encrypts. It never calls traffic encrypted, nor plaintext, unless that is known.
type Conclusion struct {
	Headline string   // about the traffic between agents: gossip and RPC
	Mood     Mood     // Good only if all agents refuse plaintext, verify server names, and offer no plain HTTP to other machines
	Limits   []string // sentences about what the headline does not cover: open ports, and agents that are unknown or down
	Next     string   // the arguments of the command that makes the cluster stricter; "" if there is none
}

// Conclude sums up a status. The encryption of a live agent that has not answered is unknown, whatever its gossip tag says.
func Conclude(s *wire.EncryptionStatus) Conclusion {
	return conclude(newAgents(s.Rows), s.Verdict.Damage)
}

// ConcludeFromTags sums up what the members of a LAN pool announce. It sends no query, so it relies on the tags of live members,
// unless those tags may be out of date (see mayBeAheadOfTag).
func ConcludeFromTags(pool []serf.Member, now time.Time) Conclusion {
	rows := Announced(pool)
	agents := newAgents(rows)
	for _, a := range agents {
		a.current = a.alive && a.Source == wire.EncryptionFromTag && !a.mayBeAheadOfTag()
	}
	return conclude(agents, Judge(rows, now).Damage)
}

func conclude(agents []*agent, damage []wire.EncryptionFinding) Conclusion {
	unknown, down := filter(agents, (*agent).unknown), filter(agents, (*agent).downWithKnownSettings)
	c := Conclusion{Mood: Fair, Limits: portLimits(agents)}
	if len(unknown) > 0 {
		c.Limits = append(c.Limits, "The encryption status is unknown for "+agentNames(unknown)+".")
	}
	// scope is the phrase that says which traffic the headline covers.
	scope := "between agents in " + datacenterNames(agents)
	if len(down) > 0 {
		scope = "between agents that are alive in " + datacenterNames(agents)
		their := plural.Pick(len(down), "its", "their")
		c.Limits = append(c.Limits, subject(down, "is", "are")+" down, so only "+their+" last settings are known.")
	}
	anyAgent := func(match func(*agent) bool) bool { return slices.ContainsFunc(agents, match) }
	switch {
	case len(damage) > 0:
		c.Headline, c.Mood = "Something is broken: some agents cannot talk to each other.", Bad
		return c
	case anyAgent(func(a *agent) bool { return a.knownBelow(tlsutil.Sending) }):
		c.Headline = "Not all traffic is encrypted yet: some agents send plaintext."
	case len(unknown) > 0 || len(down) == len(agents):
		c.Headline = "It is unknown whether all traffic between agents is encrypted."
	case anyAgent(func(a *agent) bool { return a.knownBelow(tlsutil.Strict) }):
		c.Headline = "All traffic " + scope + " is encrypted, but some agents still accept plaintext."
	case anyAgent((*agent).skipsHostname):
		c.Headline = "All traffic " + scope + " is encrypted, but some agents do not verify the names of servers."
	default:
		c.Headline = "All traffic " + scope + " is encrypted, and the agents refuse plaintext from each other."
		if !anyAgent((*agent).servesPlainAPI) {
			c.Mood = Good
		}
	}
	if anyAgent(func(a *agent) bool { return a.knownBelow(tlsutil.Strict) }) {
		c.Next = "secure"
	} else if anyAgent((*agent).servesPlainAPI) {
		c.Next = "secure " + CloseHTTP
	}
	return c
}

// downWithKnownSettings reports whether the agent is down, and its last gossip tag reliably shows its settings.
func (a *agent) downWithKnownSettings() bool {
	return !a.alive && a.Source == wire.EncryptionFromTag && !a.mayBeAheadOfTag()
}

// unknown reports whether nothing reliable is known about the settings of the agent, or of the datacenter that the row stands for.
func (a *agent) unknown() bool { return !a.current && !a.downWithKnownSettings() }

// knownBelow returns whether the agent has reported or announced a level of encryption below step, for gossip or for RPC. It is
// false if the only source is a gossip tag that may be out of date.
func (a *agent) knownBelow(step tlsutil.Posture) bool {
	postures := []tlsutil.Posture{tlsutil.ParsePosture(a.Gossip), tlsutil.ParsePosture(a.GossipWAN), a.rpc}
	return !a.TagMayLag && slices.ContainsFunc(postures, func(p tlsutil.Posture) bool { return p != tlsutil.Unknown && p < step })
}

// skipsHostname returns whether the agent calls servers over TLS, and does not verify their names.
func (a *agent) skipsHostname() bool { return a.rpc > tlsutil.Ready && !a.VerifyServerHostname }

func (a *agent) servesPlainAPI() bool { return a.PlainAPI }

// knownNotStrict returns whether the agent has reported or announced a setting that is not strict.
func (a *agent) knownNotStrict() bool {
	return a.knownBelow(tlsutil.Strict) || a.skipsHostname() || a.PlainAPI
}

// datacenterNames returns the datacenters of the agents as a phrase. agents must be sorted by datacenter.
func datacenterNames(agents []*agent) string {
	var names []label
	for _, a := range agents {
		names = append(names, label(a.Datacenter))
	}
	return agentNames(slices.Compact(names))
}

// portLimits returns the sentences about the ports that never encrypt, and about those that prove no identity.
func portLimits(agents []*agent) (limits []string) {
	open := OpenPorts{}
	var unknown []*agent // agents that do not say whether these ports are open
	var unverifiable []string
	for _, a := range agents {
		if a.servesReachableHTTPS() && HasAutoEncryptHTTPS(a.Report) {
			unverifiable = append(unverifiable, a.Node)
		}
		if a.PlainAPI {
			open.Add("http", a.Node)
		}
		if a.PlainPorts == nil {
			if a.current {
				unknown = append(unknown, a)
			}
			continue
		}
		if a.PlainPorts.DNS {
			open.Add("dns", a.Node)
		}
		if a.PlainPorts.Local {
			open.Add("local", a.Node)
		}
	}
	if len(open) > 0 {
		limits = append(limits, open.String())
	}
	if len(unknown) > 0 {
		limits = append(limits, "It is unknown whether DNS and the local port on "+agentNames(unknown)+" are open to the network.")
	}
	return append(limits, AutoEncryptLimit(unverifiable)...)
}

// HasAutoEncryptHTTPS reports whether an agent serves HTTPS with a certificate from auto_encrypt. Others can get such a certificate for the
// same names, so it is not verified. The traffic is encrypted, and the agent counts as strict, with an AutoEncryptLimit.
func HasAutoEncryptHTTPS(r *wire.EncryptionReport) bool {
	return slices.ContainsFunc(r.API, func(l wire.EncryptionListener) bool { return l.AutoEncrypt })
}

// AutoEncryptLimit returns the sentence about the agents for which HasAutoEncryptHTTPS is true, or nil if there are none.
func AutoEncryptLimit(nodes []string) []string {
	var names []label
	for _, node := range nodes {
		names = append(names, label(node))
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"HTTPS on " + agentNames(names) + " is encrypted, but callers cannot verify the agent, because others can get such a " +
		"certificate from auto_encrypt. To change that, set tls.https.cert_file and tls.https.key_file there."}
}

// OpenPorts has the agents whose ports take plaintext from other machines, by the name of the port.
type OpenPorts map[string][]label

// portNames has the names of the listeners that never encrypt, by wire.EncryptionListener.Kind.
var portNames = map[string]string{"http": "HTTP", "dns": "DNS", "local": "the local port"}

// Add notes that other machines can reach a listener of an agent. It ignores the kinds of listeners that encrypt.
func (o OpenPorts) Add(kind, agent string) {
	if name, plain := portNames[kind]; plain {
		o[name] = append(o[name], label(agent))
	}
}

// String returns a sentence that names the ports and their agents. o must not be empty.
func (o OpenPorts) String() string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(o)) {
		parts = append(parts, name+" on "+agentNames(o[name]))
	}
	return "Open to the network without encryption: " + strings.Join(parts, "; ") + "."
}

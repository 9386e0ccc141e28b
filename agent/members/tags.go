// Package members reads what other agents are from their gossip tags, and keeps the directory of the servers among them.
// It changes no membership: package gossip says who is in a pool, and package membership has this agent's credentials.
//
// Each agent announces in its tags what it is: its role, datacenter, node ID and version,
// how it encrypts and, if it is a server, the port of its RPC. Consul's agents read and
// write the same tags, except enc and those that begin with lictor_. So the names and values are Consul's.
//
// Anybody who has the gossip key can announce anything. The tags say where a server may
// be found, and never prove that it is one.
package members

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/version"
)

// The roles of agents.
const (
	RoleServer = "consul"
	RoleClient = "node"
)

// RaftProtocol is the version of the Raft protocol that servers speak.
const RaftProtocol = "3"

// LogFormat is the newest format of log entries and snapshots that servers read (see docs/development.md).
const LogFormat = 2

// Tags is what the gossip tags of an agent say.
type Tags struct {
	Role       string
	Datacenter string // in lower case
	ID         string // node ID
	Build      string // see version.Tag
	Protocol   string // version of the gossip protocol
	Segment    string // Consul Enterprise; "" in Lictor, as is Partition
	Partition  string
	Encryption Encryption // zero if the agent announces none that can be read
	// CallsFrom is the address from which the agent calls the servers, if that is not the one
	// that it advertises. Otherwise it is the zero address.
	CallsFrom netip.Addr
	// ReconnectTimeout is how long others try to reach the agent after it has failed. Only
	// clients announce it; zero means the default.
	ReconnectTimeout time.Duration

	// Servers only.
	RPCPort      uint16 // 0 if there is none
	WANPort      uint16 // of the WAN pool; 0 if the server is not in it
	RaftProtocol string
	Bootstrap    bool // bootstrap is set
	ACLs         bool // access control is on
	Expect       int  // bootstrap_expect
	TLS          bool // the server has a certificate and a CA for RPC
	// LogFormat is the newest format of log entries that the server reads; it is 0 if the server announces
	// none, like Consul's and those that read only format 1.
	LogFormat int
	// Compared says whether this server has the same state as the others. Only a cluster that is being taken over
	// from Consul has it: see takeover.Manager.CompareState.
	Compared string
}

// The names of the tags that only Lictor has, besides EncryptionTag.
const (
	callsFromTag = "lictor_from"
	logFormatTag = "lictor_log"
	comparedTag  = "lictor_state"
)

// ParseTags reads the tags of a member. A missing or malformed tag leaves its field zero.
func ParseTags(m map[string]string) Tags {
	t := Tags{
		Role: m["role"], Datacenter: wire.Fold(m["dc"]), ID: m["id"], Build: m["build"], Protocol: m["vsn"],
		Segment: m["segment"], Partition: m["ap"],
		RPCPort: parsePort(m["port"]), WANPort: parsePort(m["wan_join_port"]),
		RaftProtocol: m["raft_vsn"], Bootstrap: m["bootstrap"] == "1", TLS: m["use_tls"] == "1", ACLs: m["acls"] == "1",
	}
	t.Encryption, _ = ParseEncryption(m[EncryptionTag])
	t.CallsFrom, _ = netip.ParseAddr(m[callsFromTag])
	t.ReconnectTimeout, _ = time.ParseDuration(m["rc_tm"])
	t.Expect, _ = strconv.Atoi(m["expect"])
	t.Compared = m[comparedTag]
	t.LogFormat, _ = strconv.Atoi(m[logFormatTag])
	return t
}

func parsePort(s string) uint16 {
	port, err := strconv.ParseUint(s, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(port)
}

// Map returns the tags as an agent announces them.
func (t Tags) Map() map[string]string {
	m := map[string]string{
		"role": t.Role, "dc": t.Datacenter, "id": t.ID, "build": t.Build, "segment": t.Segment,
		"vsn": t.Protocol, "vsn_min": strconv.Itoa(version.ProtocolMin), "vsn_max": strconv.Itoa(version.ProtocolMax),
	}
	add := func(name, value string, is bool) {
		if is {
			m[name] = value
		}
	}
	add("ap", t.Partition, t.Partition != "")
	add(EncryptionTag, t.Encryption.String(), t.Encryption.Known())
	add(callsFromTag, t.CallsFrom.String(), t.CallsFrom.IsValid())
	add("rc_tm", t.ReconnectTimeout.String(), t.ReconnectTimeout > 0)
	if t.Role != RoleServer {
		return m
	}
	m["port"], m["raft_vsn"] = strconv.Itoa(int(t.RPCPort)), t.RaftProtocol
	add("acls", "0", !t.ACLs)
	add("acls", "1", t.ACLs)
	m["ft_fs"], m["ft_si"] = "1", "1" // features that Consul's agents look for
	add("wan_join_port", strconv.Itoa(int(t.WANPort)), t.WANPort > 0)
	add("bootstrap", "1", t.Bootstrap)
	add("expect", strconv.Itoa(t.Expect), t.Expect > 0)
	add("use_tls", "1", t.TLS)
	add(comparedTag, t.Compared, t.Compared != "")
	add(logFormatTag, strconv.Itoa(t.LogFormat), t.LogFormat > 0)
	return m
}

// Release returns the release of Consul whose protocols the agent speaks.
func (t Tags) Release() string {
	release, _, _ := strings.Cut(t.Build, ":")
	return release
}

// reserved are the tags that agents of Lictor and Consul set themselves.
var reserved = []string{
	"role", "dc", "id", "segment", "ap", "vsn", "vsn_min", "vsn_max", "build", "port", "bootstrap", "expect",
	"raft_vsn", "use_tls", "acls", "wan_join_port", "rc_tm", "nonvoter", "read_replica", EncryptionTag,
}

// IsReserved returns whether only the agent itself may set the tag, because other agents
// rely on it. Operators may set all others.
func IsReserved(name string) bool {
	return slices.Contains(reserved, name) || strings.HasPrefix(name, "ft_") || strings.HasPrefix(name, "lictor")
}

// Replace returns the tags for an agent that has the tags old until now. The result has the
// tags in t, and those in old that an operator has set. It leaves out Encryption if there is no room for it,
// because an agent works without it. full is true in that case.
func (t Tags) Replace(old map[string]string) (m map[string]string, full bool) {
	m = t.Map()
	for name, value := range old {
		if !IsReserved(name) {
			m[name] = value
		}
	}
	if !fits(m) {
		delete(m, EncryptionTag)
		return m, true
	}
	return m, false
}

// The limit on the size of a member's tags, and the overhead of Serf's encoding: one
// magic byte, then a msgpack map of strings in the old msgpack format.
const (
	maxTags      = 512 // memberlist.MetaMaxSize
	tagsMagic    = 1
	mapHeader    = 3
	shortString  = 32
	stringHeader = 3
)

// fits returns whether a member can announce these tags. It may overestimate their size
// by up to two bytes, but never underestimates it.
func fits(tags map[string]string) bool {
	n := tagsMagic + mapHeader
	for k, v := range tags {
		for _, s := range []string{k, v} {
			if n += len(s) + 1; len(s) >= shortString {
				n += stringHeader - 1
			}
		}
	}
	return n <= maxTags
}

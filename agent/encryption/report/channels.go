package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file describes how each member protects each kind of traffic. It combines what the member states about its settings with what
// the tests have seen. A test that has seen plaintext overrides what the member states.
//
// A posture (tlsutil.Posture) sums up the settings for gossip or for RPC. Plain has no encryption, Ready accepts encrypted traffic but
// sends plaintext, Sending encrypts but still accepts plaintext, and Strict refuses plaintext.

// Channel is one kind of traffic.
type Channel struct {
	Name, Purpose string
	Uses          []Use // the worst first
}

// Use says how some members use a channel.
type Use struct {
	Properties
	Members []string
}

// Properties are those of a channel at one member. Texts are "" if they do not apply, or are unknown.
type Properties struct {
	Protection     Protection
	Detail         string `json:",omitempty"` // continues a sentence that begins with the channel's name: "is sent in plaintext"
	Protocol       string `json:",omitempty"`
	CipherSuite    string `json:",omitempty"`
	KeyExchange    string `json:",omitempty"`
	Permitted      string `json:",omitempty"` // what the settings permit for TLS
	Authentication string `json:",omitempty"`
	Tested         string `json:",omitempty"` // what a test has shown
	Stated         string `json:",omitempty"` // the source of the properties that were not tested
}

// Protection says how well a channel is protected.
type Protection string

// The kinds of protection. Encrypted and Partly need evidence that the member encrypts what it sends: its own report, or its answer
// to a test. A TLS handshake is no such evidence, because it shows only what a port accepts.
//
// Partly means that the member encrypts, but accepts plaintext too. For RPC, all its callers must be known to use TLS: a server that
// answers calls in plaintext is Plaintext. Unknown means that there is no evidence either way.
const (
	Plaintext      Protection = "plaintext"
	Partly         Protection = "partly encrypted"
	Unknown        Protection = "unknown"
	PlaintextLocal Protection = "plaintext within the machine"
	Encrypted      Protection = "encrypted"
	Off            Protection = "off"
)

// protections has the worst first.
var protections = []Protection{Plaintext, Partly, Unknown, PlaintextLocal, Encrypted, Off}

// members returns the members that have this protection.
func (c *Channel) members(p Protection) (names []string) {
	for _, u := range c.Uses {
		if u.Protection == p {
			names = append(names, u.Members...)
		}
	}
	slices.Sort(names)
	return names
}

// channels lists the kinds of traffic. A function returns the zero value for an agent that has no such channel.
var channels = []struct {
	name, purpose string
	properties    func(*agent) Properties
}{
	{"LAN gossip", "The agents of a datacenter exchange membership, liveness and events. UDP and TCP, " +
		"port 8301 by default.", lanGossip},
	{"WAN gossip", "The same between the servers of all datacenters. UDP and TCP, port 8302 by default.", wanGossip},
	{"Area gossip", "The same between the servers of two datacenters in a network area. It uses the RPC port.", areaGossip},
	{"RPC", "Agents call servers, and servers copy the cluster's data to each other. It carries all stored data and access tokens. TCP, " +
		"port 8300 of servers by default.", rpcTraffic},
	{"HTTPS", "Programs and people use an agent's API and web UI over TLS. TCP, usually port 8501.", httpsAPI},
	{"HTTP", "The same API and web UI without TLS. It carries stored data and access tokens. TCP, port 8500 by default.", httpAPI},
	{"gRPC", "Service mesh proxies get their configuration from a Consul agent. Lictor has no such port. TCP, " +
		"usually port 8502.", grpcPort},
	{"DNS", "Programs look up the addresses of machines and services. UDP and TCP, port 8600 by default.", dnsPort},
	{"Local port", "The command line controls the agent, and can read its gossip keys. TCP port 8400 by default, or a unix socket.",
		localPort},
	{"Backups", "The leader sends copies of all stored data and access tokens to an S3-compatible bucket.",
		bucketTraffic},
}

func (r *Report) listChannels(agents []*agent) {
	for _, kind := range channels {
		c := Channel{Name: kind.name, Purpose: kind.purpose}
		useIndex := map[Properties]int{} // the index in c.Uses; members with the same properties share an entry
		for _, a := range agents {
			p := kind.properties(a)
			if p.Protection == "" {
				continue
			}
			if p.Protection == Unknown || p.Protection == Off {
				p = Properties{Protection: p.Protection, Detail: p.Detail, Tested: p.Tested}
			} else {
				p.Stated = a.sourceOfSettings()
			}
			i, known := useIndex[p]
			if !known {
				i = len(c.Uses)
				useIndex[p] = i
				c.Uses = append(c.Uses, Use{Properties: p})
			}
			c.Uses[i].Members = append(c.Uses[i].Members, a.name)
		}
		slices.SortStableFunc(c.Uses, func(a, b Use) int {
			return cmp.Or(slices.Index(protections, a.Protection)-slices.Index(protections, b.Protection), len(a.Members)-len(b.Members))
		})
		if len(c.Uses) > 0 {
			r.Channels = append(r.Channels, c)
		}
	}
}

// listPlaintext lists the channels that are not fully encrypted. Those that cross the network in plaintext come first.
func (r *Report) listPlaintext() {
	for _, p := range []Protection{Plaintext, Partly, PlaintextLocal} {
		for _, c := range r.Channels {
			for _, u := range c.Uses {
				for _, name := range u.Members {
					if u.Protection == p {
						addFinding(&r.Plaintext, c.Name+" "+u.Detail, name)
					}
				}
			}
		}
	}
}

// Details of channels that are not encrypted. They follow the name of the channel.
const (
	notEncrypted     = "is not encrypted: whoever is on the network path can read and change it"
	sendsPlain       = "can be encrypted, but is sent in plaintext"
	acceptsPlain     = "is sent encrypted, but plaintext is accepted too"
	onlyAccepted     = "is accepted in plaintext; how it is sent is unknown"
	noAuthentication = "nobody proves an identity"
)

func lanGossip(a *agent) Properties {
	return gossipPool(a, lan, a.Gossip, a.RefusesGossip, cmp.Or(a.Key, a.testKey))
}

func wanGossip(a *agent) Properties {
	reportsNoWAN := a.Report != nil && a.Report.WAN == nil
	if !a.Server || reportsNoWAN {
		return Properties{}
	}
	return gossipPool(a, wan, a.GossipWAN, a.RefusesGossipWAN, a.KeyWAN)
}

// gossipPool returns the properties of the agent's gossip in a pool. statedPosture is what the agent reports, refusesPlaintext is its
// encrypt_verify_incoming, and key is the fingerprint of its primary key.
func gossipPool(a *agent, pool, statedPosture string, refusesPlaintext bool, key string) Properties {
	posture := a.posture(statedPosture)
	plainPing, keyedPing := a.check(proof.GossipPlain, pool), a.check(proof.GossipKey, pool)
	p := Properties{
		Protection: Encrypted, Protocol: "Serf (memberlist), each message encrypted by itself", CipherSuite: "AES-GCM, length of the key unknown",
		KeyExchange: "none: the members share a key", Authentication: "the key proves that the sender is a member, but not which one",
	}
	if bits := a.keyBits[key]; bits > 0 {
		p.CipherSuite = fmt.Sprintf("AES-%d-GCM", bits)
	}
	if keyedPing.OK {
		p.Tested = "it answered a message with the key, encrypted"
	}
	p.addTest(plainPing)
	// p describes a strict member so far. The cases below weaken it, by the member's posture and by what the tests have seen.
	settingsAcceptPlaintext := posture != tlsutil.Unknown && !refusesPlaintext
	acceptsPlaintext := plainPing.SawPlaintext() || settingsAcceptPlaintext
	switch {
	case posture == tlsutil.Plain:
		return Properties{Protection: Plaintext, Detail: notEncrypted, Protocol: "Serf (memberlist)", Authentication: noAuthentication, Tested: p.Tested}
	case posture == tlsutil.Ready || keyedPing.SawPlaintext():
		p.Protection, p.Detail = Plaintext, sendsPlain
	case posture == tlsutil.Unknown && !keyedPing.OK && acceptsPlaintext:
		return Properties{Protection: Plaintext, Detail: onlyAccepted, Protocol: "Serf (memberlist)", Authentication: noAuthentication, Tested: p.Tested}
	case acceptsPlaintext:
		p.Protection, p.Detail = Partly, acceptsPlain
	case posture == tlsutil.Unknown && !(keyedPing.OK && plainPing.OK):
		p.Protection, p.Detail = Unknown, lastAnnounced(statedPosture)
	}
	if acceptsPlaintext {
		p.Authentication = "a sender of plaintext proves nothing"
	}
	return p
}

// lastAnnounced returns the detail of a channel that is unknown. statedPosture is from the member's last gossip tag, if any.
func lastAnnounced(statedPosture string) string {
	if statedPosture == "" {
		return ""
	}
	return "was last announced as " + statedPosture + ", but the member has not confirmed that"
}

// addTest adds what a test with plaintext has shown.
func (p *Properties) addTest(plain proof.Check) {
	if plain.OK {
		p.Tested = joinTexts("; ", p.Tested, "it refused plaintext")
	} else if plain.SawPlaintext() {
		p.Tested = joinTexts("; ", p.Tested, "it accepted plaintext")
	}
}

func areaGossip(a *agent) Properties {
	switch {
	case a.Report == nil || len(a.Report.Areas) == 0:
		return Properties{}
	case slices.ContainsFunc(a.Report.Areas, func(area wire.EncryptionArea) bool { return !area.TLS }):
		return Properties{Protection: Plaintext, Detail: "is sent in plaintext", Protocol: "Serf (memberlist)"}
	}
	p := rpcPort(a)
	if a.acceptsPlainRPC() {
		callers := Encrypted
		for _, area := range a.Report.Areas {
			callers = worse(callers, a.areaCallers(area.Datacenter))
		}
		p.acceptPlaintext(callers)
	}
	return p
}

func worse(a, b Protection) Protection {
	return protections[min(slices.Index(protections, a), slices.Index(protections, b))]
}

func rpcTraffic(a *agent) Properties {
	p := rpcPort(a)
	switch posture, accepts := a.posture(a.RPC), a.acceptsPlainRPC(); {
	case posture == tlsutil.Plain:
		return Properties{Protection: Plaintext, Detail: notEncrypted, Authentication: noAuthentication, Tested: p.Tested}
	case posture == tlsutil.Ready:
		p.Protection, p.Detail = Plaintext, sendsPlain+", except to servers that refuse that"
	case posture == tlsutil.Unknown && accepts:
		// A server of Consul with a certificate finishes a handshake even if it calls others in plaintext, so the handshake is left out.
		return Properties{Protection: Plaintext, Detail: onlyAccepted, Authentication: p.Authentication, Tested: "it accepted plaintext"}
	case posture == tlsutil.Unknown && a.check(proof.RPCPlain, pools...).OK:
		return Properties{Protection: Unknown, Detail: "is refused in plaintext; how it is sent is unknown", Tested: "it refused plaintext"}
	case posture == tlsutil.Unknown:
		return Properties{Protection: Unknown, Detail: lastAnnounced(a.RPC)}
	case accepts:
		p.acceptPlaintext(a.rpcCallers())
	}
	return p
}

// acceptsPlainRPC reports whether the agent is a server that answers calls in plaintext, according to a test or to its settings.
func (a *agent) acceptsPlainRPC() bool {
	stated := a.posture(a.RPC) != tlsutil.Unknown && !a.RefusesRPC
	accepts := stated || a.check(proof.RPCPlain, pools...).SawPlaintext()
	return a.Server && accepts
}

// rpcPort returns the properties that RPC has when it is encrypted.
func rpcPort(a *agent) Properties {
	posture, noCert := a.posture(a.RPC), a.check(proof.RPCNoCert, pools...)
	handshake, _ := a.handshakes()
	p := overTLS(handshake, a.inventoryOrEmpty().RPC)
	if !a.Server {
		p.Detail = "has no port on a client agent, which only calls servers"
	}
	p.addTest(a.check(proof.RPCPlain, pools...))
	var authentication []string
	switch {
	case !a.Server && a.Certificate != "":
		authentication = append(authentication, "it shows a certificate to servers that ask for one")
	case !a.Server:
		authentication = append(authentication, "it has no certificate to show")
	case a.acceptsPlainRPC() || noCert.Disproves():
		authentication = append(authentication, "callers need no certificate")
	case noCert.OK || a.RefusesRPC:
		authentication = append(authentication, "it shows a certificate, and requires one of callers (mutual TLS)")
	}
	switch {
	case posture >= tlsutil.Sending && a.VerifyServerHostname:
		authentication = append(authentication, "it verifies the certificate and the name of each server that it calls")
	case posture >= tlsutil.Sending:
		authentication = append(authentication, "it verifies the certificate of each server that it calls, but not the name")
	case posture == tlsutil.Unknown:
		authentication = append(authentication, "whether it verifies the servers that it calls is unknown")
	}
	p.Authentication = strings.Join(authentication, "; ")
	return p
}

// overTLS returns the properties of an encrypted channel. h is the handshake of a test connection, or nil if there was none.
// t has what the member's settings permit.
func overTLS(h *proof.Handshake, t wire.TLSInventory) Properties {
	const notSeen = "not observed"
	p := Properties{Protection: Encrypted, Protocol: "TLS, version " + notSeen, CipherSuite: notSeen, KeyExchange: notSeen}
	if h != nil {
		p.Protocol, p.CipherSuite, p.KeyExchange = h.Version, h.CipherSuite, h.KeyExchange
		p.Tested = "protocol, cipher suite and key exchange are those that a test connection negotiated"
		if strings.Contains(h.KeyExchange, "MLKEM") {
			p.KeyExchange += " (post-quantum hybrid)"
		} else if strings.HasPrefix(h.CipherSuite, "TLS_RSA_") {
			p.KeyExchange = "RSA"
		}
	}
	if t.MinVersion != "" {
		suites, exchanges := "the default cipher suites of Go", "the default key exchanges of Go"
		if len(t.CipherSuites) > 0 {
			suites = "below TLS 1.3, the cipher suites " + strings.Join(t.CipherSuites, ", ")
		}
		if len(t.KeyExchanges) > 0 {
			exchanges = "the key exchanges " + strings.Join(t.KeyExchanges, ", ")
		}
		p.Permitted = t.MinVersion + " or newer; " + suites + "; " + exchanges
	}
	return p
}

// listeners returns the listeners of a kind, and whether the list is known to be complete.
func (a *agent) listeners(kind string) (list []wire.EncryptionListener, known bool) {
	switch {
	case a.inventory != nil:
		list, known = a.inventory.Listeners, true
	case a.Report != nil && kind == "http", a.Report != nil && kind == "https":
		list, known = a.Report.API, !a.Report.Cut // Cut: the agent has shortened the lists in its report
	}
	return slices.DeleteFunc(slices.Clone(list), func(l wire.EncryptionListener) bool { return l.Kind != kind }), known
}

func httpsAPI(a *agent) Properties {
	list, known := a.listeners("https")
	_, handshake := a.handshakes()
	switch {
	case handshake == nil && len(list) == 0 && known:
		return Properties{Protection: Off}
	case handshake == nil && len(list) == 0:
		return Properties{Protection: Unknown}
	}
	p := overTLS(handshake, a.inventoryOrEmpty().HTTPS)
	if handshake == nil && !slices.ContainsFunc(list, func(l wire.EncryptionListener) bool { return !l.Local }) {
		p.Detail = "listens only to its own machine, where the tests do not reach it"
	}
	p.Authentication = "it shows a certificate; callers need none"
	testedMutual := handshake != nil && handshake.RequiresCert
	statedMutual := handshake == nil && list[0].VerifyIncoming
	if testedMutual || statedMutual {
		p.Authentication = "it shows a certificate, and requires one of callers (mutual TLS)"
	}
	if a.Report != nil && encryption.HasAutoEncryptHTTPS(a.Report) {
		p.Authentication += "; its certificate is from auto_encrypt, so callers cannot verify the agent"
	}
	return p
}

func httpAPI(a *agent) Properties {
	seen := a.check(proof.HTTP, lan).SawPlaintext() || a.check(proof.HTTPS, lan).SawPlaintext()
	p := plainPort(a, "http", seen || a.PlainAPI, "HTTP", "the agent proves nothing; callers show a token if access control is on")
	if seen {
		p.Tested = "it answered in plaintext at its address in the network"
	}
	return p
}

// grpcPort returns Unknown for an agent of Consul, which may have a gRPC port. Agents of Lictor have none.
func grpcPort(a *agent) Properties {
	if isLictor := lictorVersion(a.Build) != ""; !isLictor && a.Report == nil {
		return Properties{Protection: Unknown}
	}
	return Properties{}
}

func dnsPort(a *agent) Properties {
	announced := a.PlainPorts != nil && a.PlainPorts.DNS
	return plainPort(a, "dns", announced, "DNS, without TLS and without signatures", noAuthentication)
}

func localPort(a *agent) Properties {
	authentication := "the operating system names the caller's user; only root and the agent's own user may change anything"
	if list, _ := a.listeners("local"); len(list) > 0 && list[0].VerifyIncoming {
		authentication = "callers send a shared secret (rpc_auth_key), in plaintext"
	}
	if a.inventory == nil {
		authentication = ""
	}
	announced := a.PlainPorts != nil && a.PlainPorts.Local
	return plainPort(a, "local", announced, "the RPC of the Serf agent (MessagePack)", authentication)
}

func bucketTraffic(a *agent) Properties {
	if a.inventory == nil || a.inventory.Bucket == nil {
		return Properties{}
	}
	b := a.inventory.Bucket
	const signs = "the server signs its requests with its key for S3"
	p := overTLS(nil, wire.TLSInventory{})
	p.Authentication = "the bucket shows a certificate, which is verified with the CAs of the system; " + signs
	if b.PlainHTTP {
		p = Properties{Protection: Encrypted, Protocol: "HTTP", Authentication: "the bucket proves nothing; " + signs}
	}
	switch {
	case b.Age: // the backups are encrypted for the tool "age"
		p.Detail = "are encrypted with age before they are sent, and stay so in the bucket"
	case b.PlainHTTP && b.Local:
		p.Protection, p.Detail = PlaintextLocal, "are not encrypted, but the bucket is on the same machine"
	case b.PlainHTTP:
		p.Protection, p.Detail = Plaintext, "are sent over plain HTTP: whoever is on the network path can read them"
	case b.Endpoint: // the configuration names the endpoint, and it has HTTPS
		p.Detail = "are encrypted on their way, and Lictor does not encrypt them in the bucket"
	default:
		p.Protection = Unknown
		p.Detail = "go to Amazon over TLS, or to an endpoint in the server's environment, which may have plain HTTP; " +
			"Lictor does not encrypt them in the bucket"
	}
	return p
}

// plainPort returns the properties of listeners that never encrypt. isOpen is true if a test or a gossip tag says that other machines
// can reach one. protocol and authentication are copied into the result.
func plainPort(a *agent, kind string, isOpen bool, protocol, authentication string) Properties {
	list, known := a.listeners(kind)
	var open []string
	for _, l := range list {
		if addr, err := netip.ParseAddrPort(l.Addr); err == nil && !l.Local {
			addToSet(&open, fmt.Sprint(addr.Port()))
		}
	}
	p := Properties{Protection: PlaintextLocal, Protocol: protocol, Authentication: authentication}
	switch {
	case len(open) > 0:
		p.Protection, p.Detail = Plaintext, "is not encrypted, and listens to the network, at port "+strings.Join(open, ", ")
	case isOpen:
		p.Protection, p.Detail = Plaintext, "is not encrypted, and other machines can reach it"
	case !known:
		return Properties{Protection: Unknown}
	case len(list) == 0:
		return Properties{Protection: Off}
	default:
		p.Detail = "is not encrypted, but listens only to its own machine (loopback or a unix socket)"
	}
	return p
}

// joinTexts joins the texts that are not "".
func joinTexts(sep string, texts ...string) string {
	return strings.Join(slices.DeleteFunc(texts, func(s string) bool { return s == "" }), sep)
}

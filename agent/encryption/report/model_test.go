package report_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/report"
	"lictor/agent/members"
	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has a model of a cluster. The model knows what each agent really does, and gives the product only what the
// product could find out: gossip tags, answers to queries, and the results of probes. The tests in test/consul/capture
// make the same comparison with real agents and their packets.

// presence says whether an agent can be asked.
type presence string

const (
	answers presence = "answers"
	silent  presence = "silent" // it is alive and its ports can be probed, but it does not report its settings
	down    presence = "down"
)

// exposure says where a listener is.
type exposure string

const (
	off      exposure = ""
	loopback exposure = "127.0.0.1"
	network  exposure = "0.0.0.0"
)

// machine is an agent as it really is.
type machine struct {
	name, dc                string
	server, consul          bool
	presence                presence
	gossip, wan, rpc        tlsutil.Posture
	refusesEarly            bool // verify_incoming without verify_outgoing
	anyHostname             bool // verify_server_hostname is off
	http, https, dns, local exposure
	area                    *wire.EncryptionArea
	host                    string // set by newModel
}

func (m *machine) fullName() string { return m.name + "." + m.dc }

func (m *machine) refusesPlainRPC() bool { return m.rpc == tlsutil.Strict || m.refusesEarly }

func (m *machine) verifiesHostname() bool { return m.rpc >= tlsutil.Sending && !m.anyHostname }

// reports returns whether the product can know the settings of the agent.
func (m *machine) reports() bool { return !m.consul && m.presence == answers }

// calls returns whether the agent opens RPC connections to the other one.
func (m *machine) calls(other *machine) bool {
	if m == other || !other.server {
		return false
	}
	return m.dc == other.dc || m.server
}

// encrypts returns whether the agent encrypts all that it sends to agents.
func (m *machine) encrypts() bool { return min(m.gossip, m.wan, m.rpc) >= tlsutil.Sending }

// refusesPlaintext returns whether the agent refuses all plaintext from agents.
func (m *machine) refusesPlaintext() bool {
	if min(m.gossip, m.wan) < tlsutil.Strict {
		return false
	}
	return !m.server || m.refusesPlainRPC()
}

func gossipSettings(p tlsutil.Posture) wire.EncryptionGossip {
	g := wire.EncryptionGossip{Posture: p.String(), VerifyIncoming: p == tlsutil.Strict, VerifyOutgoing: p >= tlsutil.Sending}
	if p > tlsutil.Plain {
		g.Key = key
	}
	return g
}

// settings returns what an agent of Lictor reports.
func (m *machine) settings() *wire.EncryptionReport {
	r := &wire.EncryptionReport{
		Clock: now, LAN: gossipSettings(m.gossip), Inventory: &wire.EncryptionInventory{},
		RPC: wire.EncryptionRPC{
			Posture: m.rpc.String(), Listens: m.server, VerifyIncoming: m.refusesPlainRPC(),
			VerifyOutgoing: m.rpc >= tlsutil.Sending, VerifyServerHostname: m.verifiesHostname(),
		},
		PlainPorts: &wire.EncryptionPlainPorts{DNS: m.dns == network, Local: m.local == network},
	}
	role := "client"
	if m.server {
		role, r.WAN = "server", new(gossipSettings(m.wan))
	}
	if m.rpc > tlsutil.Plain {
		r.CA, r.Trusts = caID, []string{caID}
		r.Certificates = []wire.EncryptionCertificate{{Kind: "rpc", Role: role, Issued: true, NotAfter: now.AddDate(100, 0, 0)}}
	}
	if m.area != nil {
		r.Areas = []wire.EncryptionArea{*m.area}
	}
	listen := func(list *[]wire.EncryptionListener, kind string, at exposure, port string) {
		if at != off {
			*list = append(*list, wire.EncryptionListener{Kind: kind, Addr: net.JoinHostPort(string(at), port), Local: at == loopback})
		}
	}
	listen(&r.API, "http", m.http, "8500")
	listen(&r.API, "https", m.https, "8501")
	r.Inventory.Listeners = slices.Clone(r.API)
	listen(&r.Inventory.Listeners, "dns", m.dns, "8600")
	listen(&r.Inventory.Listeners, "local", m.local, "8400")
	return r
}

// member returns the agent as a gossip pool lists it.
func (m *machine) member(wan bool) serf.Member {
	tags := members.Tags{Role: members.RoleClient, Datacenter: m.dc, ID: "id-" + m.fullName(), Build: "1.7.3:8b4a3d95"}
	if m.server {
		tags.Role, tags.RPCPort = members.RoleServer, 8300
	}
	if !m.consul {
		tags.Build, tags.Encryption = "1.21.0:lictor-1.0.0", encryption.Summary(m.settings(), gossip.LANOrWAN(wan))
	}
	member := serf.Member{Name: m.name, Addr: net.ParseIP(m.host), Port: 8301, Tags: tags.Map(), Status: serf.StatusAlive}
	if wan {
		member.Name, member.Port = m.fullName(), 8302
	}
	if m.presence == down {
		member.Status = serf.StatusFailed
	}
	return member
}

// model is a cluster. Its first agent is a server of Lictor that answers, and is the one that the operator asks.
type model []*machine

func newModel(machines ...machine) (c model) {
	for i, m := range machines {
		m.host = fmt.Sprintf("10.0.0.%d", i+1)
		if m.wan == tlsutil.Unknown {
			m.wan = m.gossip
		}
		c = append(c, &m)
	}
	return c
}

func (c model) String() string {
	var lines []string
	for _, m := range c {
		lines = append(lines, fmt.Sprintf("%+v", *m))
	}
	return strings.Join(lines, "\n")
}

func (c model) at(host string) *machine {
	return c[slices.IndexFunc(c, func(m *machine) bool { return m.host == host })]
}

// plainRPC returns whether packets of RPC from or to the agent can be read on the network.
func (c model) plainRPC(m *machine) bool {
	plainCall := func(caller, server *machine) bool {
		return caller.calls(server) && caller.rpc < tlsutil.Sending && !server.refusesPlainRPC()
	}
	return m.rpc < tlsutil.Sending || slices.ContainsFunc(c, func(o *machine) bool { return o.presence != down && plainCall(o, m) })
}

// tester returns the server that answers for a datacenter, or nil.
func (c model) tester(dc string) *machine {
	for _, m := range c {
		if m.dc == dc && m.server && m.reports() {
			return m
		}
	}
	return nil
}

// pool is a gossip pool as one server sees it.
type pool struct {
	encryption.Pool // the model sends no queries
	cluster         model
	from            *machine
	wan             bool
}

func (p pool) Members() (list []serf.Member) {
	for _, m := range p.cluster {
		inPool := m.dc == p.from.dc
		if p.wan {
			inPool = m.server
		}
		if inPool {
			list = append(list, m.member(p.wan))
		}
	}
	return list
}

func (p pool) MembersNamed(name string) []serf.Member {
	return members.List(p.Members).MembersNamed(name)
}

func (p pool) Probe(_ context.Context, member gossip.Member) gossip.ProbeResult {
	m := p.cluster.at(member.Addr.String())
	posture, own := m.gossip, p.from.gossip
	if p.wan {
		posture, own = m.wan, p.from.wan
	}
	answer := gossip.AnsweredPlain
	if posture >= tlsutil.Sending {
		answer = gossip.AnsweredEncrypted
	}
	pings := gossip.Pings{Plain: answer, OtherKey: gossip.Refused, Key: answer}
	if posture == tlsutil.Strict {
		pings.Plain = gossip.Refused
	}
	switch {
	case own == tlsutil.Plain:
		pings.Key = gossip.NotSent
	case posture == tlsutil.Plain:
		pings.Key = gossip.Refused
	}
	return gossip.ProbeResult{UDP: pings, TCP: pings}
}

func (c model) probePort(from *machine, cfg rpcprobe.Config) rpcprobe.Result {
	host, port, _ := net.SplitHostPort(cfg.Addr)
	m, r := c.at(host), rpcprobe.Result{Addr: cfg.Addr, Behind: rpcprobe.BehindNobody}
	switch {
	case port == "8300":
		// A server of Consul finishes a handshake without any TLS setting, with a certificate of its service mesh.
		r.Behind, r.AcceptsPlaintext, r.AcceptsTLS = rpcprobe.BehindRPC, !m.refusesPlainRPC(), m.rpc > tlsutil.Plain || m.consul
		r.RequiresCert, r.AcceptsNoCert = m.refusesPlainRPC(), !m.refusesPlainRPC()
		r.CertificateOK, r.NameOK = m.rpc > tlsutil.Plain, m.rpc > tlsutil.Plain
		r.HaveCert, r.CertAccepted = from.rpc > tlsutil.Plain, from.rpc > tlsutil.Plain
	case port == "8500" && m.http == network:
		r.Behind = rpcprobe.BehindHTTP
	case port == "8501" && m.https == network:
		r.Behind, r.AcceptsTLS, r.CertificateOK = rpcprobe.BehindHTTPS, true, true
	}
	if r.AcceptsTLS {
		r.Version, r.CipherSuite, r.Curve = "TLS 1.3", "TLS_AES_128_GCM_SHA256", "X25519"
	}
	return r
}

// rows returns what the servers of a datacenter gather.
func (c model) rows(dc string) (rows []wire.EncryptionRow) {
	tester := c.tester(dc)
	if tester == nil {
		return encryption.Unreachable(dc, pool{cluster: c, from: c[0], wan: true}.Members(), errors.New("no path"))
	}
	lan := pool{cluster: c, from: tester}
	for _, m := range c {
		if m.dc != dc {
			continue
		}
		row := encryption.Announced([]serf.Member{m.member(false)})[0]
		switch {
		case m.reports():
			row = encryption.New(encryption.Config{Node: m.name, LAN: lan, Self: m.settings}).Self()
		case m.server && !m.consul:
			row.GossipWAN, row.KeyWAN, row.RefusesGossipWAN = m.wan.String(), gossipSettings(m.wan).Key, m.wan == tlsutil.Strict
		}
		rows = append(rows, row)
	}
	return rows
}

func (c model) status() *wire.EncryptionStatus {
	s := &wire.EncryptionStatus{Rows: c.rows("dc1")}
	if slices.ContainsFunc(c, func(m *machine) bool { return m.dc == "dc2" }) {
		s.Rows = append(s.Rows, c.rows("dc2")...)
	}
	s.Verdict = encryption.Judge(s.Rows, now)
	return s
}

// verify runs the tests of "encryption verify" in a datacenter.
func (c model) verify(t *testing.T, dc string) *proof.Report {
	from := c.tester(dc)
	r, err := proof.Run(t.Context(), proof.Config{
		Node: from.name, Datacenter: dc, Key: gossipSettings(from.gossip).Key, HTTPPort: 8500, HTTPSPort: 8501,
		LAN: pool{cluster: c, from: from}, WAN: pool{cluster: c, from: from, wan: true},
		Probe: func(_ context.Context, cfg rpcprobe.Config) rpcprobe.Result { return c.probePort(from, cfg) },
		Says: func(_ context.Context, member gossip.Member) ([]wire.EncryptionReport, error) {
			m := c.at(member.Addr.String())
			if !m.reports() {
				return nil, errors.New("no answer")
			}
			return []wire.EncryptionReport{*m.settings()}, nil
		},
	}, proof.AllPools)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// statements has all that the product says about a cluster.
type statements struct {
	status *wire.EncryptionStatus
	words  string // of "encryption status"
	proof  *proof.Report
	report *report.Report

	page, frontPage encryption.Conclusion
}

func (c model) ask(t *testing.T) *statements {
	s := &statements{status: c.status(), proof: c.verify(t, "dc1")}
	for _, line := range encryption.Words(s.status, "lictor") {
		for _, span := range line.Spans {
			s.words += span.Text
		}
		s.words += "\n"
	}
	s.page = encryption.Conclude(s.status)
	s.frontPage = encryption.ConcludeFromTags(pool{cluster: c, from: c[0]}.Members(), now)
	s.report = report.Make(report.Source{Status: s.status, Verify: func(dc string) (*proof.Report, error) {
		if dc == "" {
			return s.proof, nil
		}
		return c.verify(t, dc), nil
	}}, now)
	return s
}

// protection returns what the report says about a channel of an agent, or "" if it says nothing.
func (s *statements) protection(channel string, m *machine) report.Protection {
	for _, c := range s.report.Channels {
		for _, use := range c.Uses {
			if c.Name == channel && slices.Contains(use.Members, m.fullName()) {
				return use.Protection
			}
		}
	}
	return ""
}

package encryption_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

var now = time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

const ca, otherCA = "ca00000000000001", "ca00000000000002"

// row returns the row of an agent that sent a report: "s1" is a server, "c1" a client,
// and "s1.dc2" a server of another datacenter. rungs are its postures for gossip and RPC.
func row(name, gossip, rpc string, more ...func(*wire.EncryptionRow)) wire.EncryptionRow {
	node, dc, found := strings.Cut(name, ".")
	if !found {
		dc = "dc1"
	}
	r := wire.EncryptionRow{
		Node: node, Datacenter: dc, Address: "10.0.0." + node[1:] + ":8301", Server: node[0] == 's', Status: "alive",
		Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{}, Gossip: gossip, RPC: rpc,
	}
	if gossip != "plain" {
		r.Key = keyA
	}
	if rpc != "plain" {
		r.CertNotAfter, r.CA, r.Trusts, r.Certificate = now.Add(365*24*time.Hour), ca, []string{ca}, "client"
		if r.Server {
			r.Certificate = "server"
		}
	}
	r.VerifyServerHostname = rpc == "sending" || rpc == "strict"
	for _, m := range more {
		m(&r)
	}
	return r
}

func failed(r *wire.EncryptionRow) {
	r.Status, r.Source, r.Report, r.Trusts, r.CA, r.Note = "failed", wire.EncryptionFromTag, nil, nil, "", "it is down"
}
func fromTag(r *wire.EncryptionRow) {
	r.Source, r.Report, r.Trusts, r.CA, r.Note = wire.EncryptionFromTag, nil, nil, "", "it did not answer"
}
func silent(r *wire.EncryptionRow) {
	*r = wire.EncryptionRow{Node: r.Node, Datacenter: r.Datacenter, Address: r.Address, Server: r.Server, Status: r.Status,
		Source: wire.EncryptionFromNothing, Note: "it has no posture tag: an older build"}
}

// swapped makes an agent with two steps in the wrong order: it refuses plaintext but
// still sends it.
func swapped(r *wire.EncryptionRow) {
	r.RefusesGossip, r.RefusesGossipWAN, r.RefusesRPC = r.Gossip == "ready", r.GossipWAN == "ready", r.RPC == "ready"
}
func key(k string, others ...string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) { r.Key, r.OtherKeys = k, others }
}
func ends(in time.Duration) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) { r.CertNotAfter = now.Add(in) }
}
func role(name string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) { r.Certificate = name }
}
func signed(by string, trusts ...string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) { r.CA, r.Trusts = by, trusts }
}
func heard(ago int64, from string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) {
		r.PlaintextGossip = &wire.EncryptionSeen{AgoSeconds: ago, From: from}
	}
}
func called(ago int64, from string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) {
		r.PlaintextRPC = &wire.EncryptionSeen{AgoSeconds: ago, From: from}
	}
}
func wan(posture, key string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) {
		r.GossipWAN, r.KeyWAN = posture, key
		if r.Report != nil {
			r.Report.WAN = &wire.EncryptionGossip{Posture: posture, Key: key}
		}
	}
}

// say formats findings as "node: why".
func say(list []wire.EncryptionFinding) (out []string) {
	for _, f := range list {
		where := f.Node
		if where == "" {
			where = f.Datacenter
		}
		out = append(out, where+": "+f.Why)
	}
	return out
}

// want compares findings with fragments of their text, one for each finding.
func want(t *testing.T, what string, got []wire.EncryptionFinding, fragments ...string) {
	t.Helper()
	text := say(got)
	ok := len(text) == len(fragments)
	for i := 0; ok && i < len(text); i++ {
		for part := range strings.SplitSeq(fragments[i], "…") {
			ok = ok && strings.Contains(text[i], part)
		}
	}
	if !ok {
		t.Errorf("%s:\n  %s\nwant:\n  %s", what, strings.Join(text, "\n  "), strings.Join(fragments, "\n  "))
	}
}

func ladder(t *testing.T, v wire.EncryptionVerdict, traffic, pool, dc string) wire.EncryptionLadder {
	t.Helper()
	for _, l := range v.Ladders {
		if l.Traffic == traffic && l.Pool == pool && l.Datacenter == dc {
			return l
		}
	}
	t.Fatalf("no verdict on %s %s %s", traffic, pool, dc)
	return wire.EncryptionLadder{}
}

type rows = []wire.EncryptionRow

type judged struct {
	name         string
	rows         rows
	step, next   string
	safeTo       string
	atNext       int
	blocks, hurt []string
}

func (c judged) check(t *testing.T, traffic, pool, dc string) {
	t.Helper()
	v := encryption.Judge(c.rows, now)
	l := ladder(t, v, traffic, pool, dc)
	if l.Step != c.step || l.Next != c.next || l.SafeTo != c.safeTo || l.AtNext != c.atNext || l.Safe != (c.safeTo != "") {
		t.Errorf("step %q, next %q (taken by %d), safe %v to %q; want %q, %q (%d), safe to %q",
			l.Step, l.Next, l.AtNext, l.Safe, l.SafeTo, c.step, c.next, c.atNext, c.safeTo)
	}
	if (l.Settings == "") != (l.Next == "") {
		t.Errorf("the settings of %q are %q", l.Next, l.Settings)
	}
	want(t, "what blocks", l.Blocks, c.blocks...)
	if c.hurt != nil {
		want(t, "damage", v.Damage, c.hurt...)
	} else {
		want(t, "damage", v.Damage)
	}
}

func TestJudgeGossip(t *testing.T) {
	for _, c := range []judged{
		{name: "a cluster that never encrypted", rows: rows{row("s1", "plain", "plain"), row("c2", "plain", "plain")},
			step: "plain", next: "ready", safeTo: "ready"},
		{name: "round 1 half done", rows: rows{row("s1", "ready", "plain"), row("c2", "plain", "plain")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 1},
		{name: "ready is safe even if agents are down or do not report", rows: rows{
			row("s1", "plain", "plain"), row("c2", "plain", "plain", failed), row("c3", "plain", "plain", silent), row("c4", "plain", "plain", failed, silent)},
			step: "plain", next: "ready", safeTo: "ready"},
		{name: "two keys in round 1", rows: rows{row("s1", "ready", "plain"), row("s2", "ready", "plain", key(keyB)), row("c3", "plain", "plain")},
			step: "plain", next: "ready", atNext: 2, blocks: []string{"s1: it has key " + keyA + " but not " + keyB + ", which s2 has", "s2: it has key " + keyB + " but not " + keyA}},
		{name: "round 1 done", rows: rows{row("s1", "ready", "plain"), row("c2", "ready", "plain")},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "round 1 done, known from tags only", rows: rows{row("s1", "ready", "plain", fromTag), row("c2", "ready", "plain", fromTag)},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "plaintext does not block the step to sending", rows: rows{row("s1", "ready", "plain", heard(1, "10.0.0.2")), row("c2", "ready", "plain")},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "two keys in round 2", rows: rows{row("s1", "ready", "plain"), row("c2", "ready", "plain", key(keyB))},
			step: "ready", next: "sending", blocks: []string{"c2: …" + keyB, "s1: …" + keyA}},
		{name: "two keys, and all agents have both", rows: rows{row("s1", "ready", "plain", key(keyA, keyB)), row("c2", "ready", "plain", key(keyB, keyA))},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "two keys, and a tag has only one", rows: rows{row("s1", "ready", "plain", key(keyA, keyB)), row("c2", "ready", "plain", key(keyB), fromTag)},
			step: "ready", next: "sending", blocks: []string{"c2: its key is " + keyB + "…unknown whether"}},
		{name: "an agent was down in round 1", rows: rows{row("s1", "ready", "plain"), row("c2", "plain", "plain", failed)},
			step: "ready", next: "sending", blocks: []string{"c2: it is down, and last reported plain…force-leave"}},
		{name: "an agent is down and was ready", rows: rows{row("s1", "ready", "plain"), row("c2", "ready", "plain", failed)},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "an agent is down and has another key", rows: rows{row("s1", "ready", "plain"), row("c2", "ready", "plain", failed, key(keyB))},
			step: "ready", next: "sending", blocks: []string{"c2: its key is " + keyB}},
		{name: "an agent is down and did not report", rows: rows{row("s1", "ready", "plain"), row("c2", "", "", failed, silent)},
			step: "ready", next: "sending", blocks: []string{"c2: it is down, and its encryption is unknown"}},
		{name: "an agent does not report", rows: rows{row("s1", "ready", "plain"), row("c2", "", "", silent)},
			step: "ready", next: "sending", blocks: []string{"c2: it is unknown whether it can decrypt: it has no posture tag"}},
		{name: "round 2 half done", rows: rows{row("s1", "sending", "plain"), row("c2", "ready", "plain")},
			step: "ready", next: "sending", safeTo: "sending", atNext: 1},
		{name: "round 2 done", rows: rows{row("s1", "sending", "plain"), row("c2", "sending", "plain")},
			step: "sending", next: "strict", safeTo: "strict"},
		{name: "round 2 done, plaintext long ago", rows: rows{row("s1", "sending", "plain", heard(61, "10.0.0.2")), row("c2", "sending", "plain")},
			step: "sending", next: "strict", safeTo: "strict"},
		{name: "round 2 done, plaintext a few seconds ago", rows: rows{row("s1", "sending", "plain", heard(7, "10.9.9.9")), row("c2", "sending", "plain", heard(-1, ""), fromTag)},
			step: "sending", next: "strict", blocks: []string{"c2: it received plaintext gossip recently from an agent", "s1: it received plaintext gossip 7 s ago from 10.9.9.9"}},
		{name: "an agent is down and sent plaintext", rows: rows{row("s1", "sending", "plain"), row("c2", "ready", "plain", failed)},
			step: "sending", next: "strict", blocks: []string{"c2: it is down, and last reported ready"}},
		{name: "round 3 half done", rows: rows{row("s1", "strict", "plain"), row("c2", "sending", "plain")},
			step: "sending", next: "strict", safeTo: "strict", atNext: 1},
		{name: "all strict", rows: rows{row("s1", "strict", "plain", heard(5, "10.0.0.2")), row("c2", "strict", "plain")}, step: "strict"},
		{name: "all strict, except for an agent that does not report", rows: rows{row("s1", "strict", "plain"), row("c2", "", "", silent)}, step: "strict",
			blocks: []string{"c2: it is unknown whether it can decrypt"}},

		{name: "strict too early", rows: rows{row("s1", "strict", "plain"), row("s2", "strict", "plain"), row("c3", "ready", "plain")},
			step: "ready", next: "sending", safeTo: "sending", atNext: 2,
			hurt: []string{"c3: it sends plaintext, and s1 and s2 refuse its gossip; bring it to sending"}},
		{name: "sending too early", rows: rows{row("s1", "sending", "plain"), row("c2", "plain", "plain")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 1,
			hurt: []string{"c2: it has no key, and cannot read the encrypted gossip of s1; give it the key"}},
		{name: "plain, ready and strict", rows: rows{row("s1", "strict", "plain"), row("s2", "plain", "plain"), row("c3", "ready", "plain")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 2, hurt: []string{
				"c3: it sends plaintext, and s1 refuses its gossip",
				"s2: it has no key, and cannot read"}},
		{name: "strict too early, and an agent that sends plaintext is seen as down", rows: rows{row("s1", "strict", "plain"), row("c2", "ready", "plain", failed)}, step: "strict",
			blocks: []string{"c2: it is down, and last reported ready"},
			hurt:   []string{"c2: it last reported ready: it sends plaintext, and s1 refuses"}},
		{name: "strict too early, and the strict agent is seen as down", rows: rows{row("s1", "ready", "plain"), row("c2", "strict", "plain", failed)},
			step: "ready", next: "sending", safeTo: "sending", atNext: 1,
			hurt: []string{"c2: other agents see it as down, perhaps because it refuses plaintext, which s1 sends; if it is running, bring s1 to sending"}},
		{name: "an agent is seen as down because the others lack its key", rows: rows{row("s1", "plain", "plain"), row("s2", "sending", "plain", key(keyB)), row("c3", "sending", "plain", failed)},
			step: "plain", next: "ready", atNext: 2, blocks: []string{"c3: its key is " + keyA}, hurt: []string{
				"c3: other agents see it as down, perhaps because s1 and s2 do not have key " + keyA,
				"s1: it has no key, and cannot read the encrypted gossip of s2"}},
		{name: "an agent with an issued certificate was down when the key was changed", rows: rows{row("s1", "strict", "plain", key(keyB)), row("c2", "strict", "plain", failed, func(r *wire.EncryptionRow) { r.CertIssued = true })},
			step: "strict"},
		{name: "sending with another key", rows: rows{row("s1", "sending", "plain"), row("c2", "ready", "plain", key(keyB))},
			step: "ready", next: "sending", atNext: 1, blocks: []string{"c2: ", "s1: "},
			hurt: []string{"c2: it does not have the key that s1 encrypts with (" + keyA + "), and cannot read that gossip; give it the key"}},
		{name: "verify_incoming set before verify_outgoing", rows: rows{row("s1", "ready", "plain"), row("c2", "ready", "plain"), row("c3", "ready", "plain", swapped)},
			step: "ready", next: "sending", blocks: []string{"c3: it already refuses plaintext, which c2 and s1 still send: take this step there first"},
			hurt: []string{"c2: it sends plaintext, and c3 refuses its gossip; bring it to sending", "s1: it sends plaintext, and c3 refuses its gossip"}},
		{name: "verify_incoming set first, and the agent is seen as down", rows: rows{row("s1", "ready", "plain"), row("c3", "ready", "plain", failed, swapped)},
			step: "ready", next: "sending", blocks: []string{"c3: it already refuses plaintext, which s1 still sends"},
			hurt: []string{"c3: other agents see it as down, perhaps because it refuses plaintext, which s1 sends; if it is running, bring s1 to sending"}},
		{name: "verify_incoming set first, after all others encrypt", rows: rows{row("s1", "sending", "plain"), row("c3", "ready", "plain", swapped)},
			step: "ready", next: "sending", safeTo: "sending", atNext: 1},
		{name: "no agent reports", rows: rows{row("s1", "", "", silent)}, blocks: []string{"s1: it is unknown whether it can decrypt"}},
		{name: "another datacenter cannot be asked", rows: rows{
			row("s1", "ready", "plain"), {Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "no path"}},
			step: "ready", next: "sending", safeTo: "sending"},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(t, "gossip", "LAN", "dc1") })
	}
}

func TestJudgeWAN(t *testing.T) {
	for _, c := range []judged{
		{name: "the WAN pool is behind", rows: rows{row("s1", "strict", "plain", wan("ready", keyB)), row("s1.dc2", "strict", "plain", wan("sending", keyB)), row("c2", "strict", "plain")},
			step: "ready", next: "sending", safeTo: "sending", atNext: 1},
		{name: "the LAN pools have different keys", rows: rows{row("s1", "strict", "plain", wan("sending", keyB)), row("s1.dc2", "strict", "plain", key(keyB), wan("sending", keyB))},
			step: "sending", next: "strict", safeTo: "strict"},
		{name: "two keys on the WAN", rows: rows{row("s1", "strict", "plain", wan("ready", keyA)), row("s1.dc2", "strict", "plain", wan("ready", keyB))},
			step: "ready", next: "sending", blocks: []string{"s1: it has key " + keyA, "s1: it has key " + keyB}},
		{name: "no server answers", rows: rows{row("s1", "strict", "plain", wan("ready", keyA)), {Source: wire.EncryptionUnreachable, Note: "no server responded"}},
			step: "ready", next: "sending", blocks: []string{": no server responded"}},
		{name: "a datacenter that cannot be asked", rows: rows{row("s1", "strict", "plain", wan("ready", keyA)), {Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "no path"}},
			step: "ready", next: "sending", blocks: []string{"dc2: no path"}},
		{name: "strict too early", rows: rows{row("s1", "strict", "plain", wan("strict", keyA)), row("s1.dc2", "strict", "plain", wan("ready", keyA))},
			step: "ready", next: "sending", safeTo: "sending", atNext: 1, hurt: []string{"s1: it sends plaintext, and s1 refuses its WAN gossip"}},
		{name: "verify_incoming set before verify_outgoing", rows: rows{row("s1", "strict", "plain", wan("ready", keyA), swapped), row("s1.dc2", "strict", "plain", wan("ready", keyA))},
			step: "ready", next: "sending", blocks: []string{"s1: it already refuses plaintext"}, hurt: []string{"s1: it sends plaintext, and s1 refuses its WAN gossip"}},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(t, "gossip", "WAN", "") })
	}
	for _, l := range encryption.Judge(rows{row("s1", "strict", "plain"), row("c2", "strict", "plain")}, now).Ladders {
		if l.Pool == "WAN" {
			t.Error("a verdict on a WAN pool that does not exist")
		}
	}
}

func TestJudgeRPC(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, c := range []judged{
		{name: "a cluster without certificates", rows: rows{row("s1", "plain", "plain"), row("c2", "plain", "plain")},
			step: "plain", next: "ready", safeTo: "ready"},
		{name: "round 1 half done, one agent down, one does not report", rows: rows{row("s1", "plain", "ready"), row("c2", "plain", "plain"), row("c3", "plain", "plain", failed), row("c4", "", "", silent)},
			step: "plain", next: "ready", safeTo: "ready", atNext: 1},
		{name: "round 1 done: the step to strict is safe at once", rows: rows{row("s1", "plain", "ready", called(1, "10.0.0.2")), row("c2", "plain", "ready")},
			step: "ready", next: "sending", safeTo: "strict"},
		{name: "a client is down without a certificate", rows: rows{row("s1", "plain", "ready"), row("c2", "plain", "plain", failed)},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "a client does not report", rows: rows{row("s1", "plain", "ready"), row("c2", "", "", silent)},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "a server is down without a certificate", rows: rows{row("s1", "plain", "ready"), row("s2", "plain", "plain", failed)},
			step: "ready", next: "sending", blocks: []string{"s2: it is down, and last reported no certificate"}},
		{name: "a server does not report", rows: rows{row("s1", "plain", "ready"), row("s2", "", "", silent)},
			step: "ready", next: "sending", blocks: []string{"s2: it is unknown whether it has a certificate"}},
		{name: "a server is down and had a certificate", rows: rows{row("s1", "plain", "ready"), row("s2", "plain", "ready", failed)},
			step: "ready", next: "sending", safeTo: "strict"},
		{name: "plaintext RPC from an address without an agent", rows: rows{row("s1", "plain", "ready", called(9, "10.9.9.9")), row("c2", "plain", "ready")},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "a server's certificate has expired", rows: rows{row("s1", "plain", "ready", ends(-time.Hour)), row("c2", "plain", "ready")},
			step: "ready", next: "sending", blocks: []string{"s1: its certificate expired on 2026-05-01"}},
		{name: "a client's certificate has expired", rows: rows{row("s1", "plain", "ready"), row("c2", "plain", "ready", ends(-time.Hour))},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "a server with a client's certificate", rows: rows{row("s1", "plain", "ready", role("client")), row("c2", "plain", "ready")},
			step: "ready", next: "sending", blocks: []string{"s1: it is a server and its certificate is not a server certificate (role client): it must have the name server.dc1.<domain> (lictor secure gives it one)"}},
		{name: "a client does not trust a server's CA", rows: rows{row("s1", "plain", "ready", signed(ca, ca, otherCA)), row("c2", "plain", "ready", signed(otherCA, otherCA))},
			step: "ready", next: "sending", blocks: []string{"s1: c2 does not trust its certificate's CA (" + ca + ")"}},
		{name: "the server does not trust a client's CA", rows: rows{row("s1", "plain", "ready", signed(ca, ca)), row("c2", "plain", "ready", signed(otherCA, ca))},
			step: "ready", next: "sending", safeTo: "sending"},
		{name: "clients and other datacenters need not trust a client's CA", rows: rows{
			row("s1", "plain", "ready", signed(ca, ca, otherCA)), row("c2", "plain", "ready", signed(otherCA, ca)), row("c3", "plain", "ready"), row("s1.dc2", "plain", "ready")},
			step: "ready", next: "sending", safeTo: "strict"},
		{name: "a datacenter that cannot be asked", rows: rows{row("s1", "plain", "ready"), {Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "no path"}},
			step: "ready", next: "sending", blocks: []string{"dc2: no path"}},
		{name: "sending", rows: rows{row("s1", "plain", "sending"), row("c2", "plain", "sending")},
			step: "sending", next: "strict", safeTo: "strict", atNext: 1}, // no agent calls a client
		{name: "sending, and plaintext RPC from an address without an agent", rows: rows{row("s1", "plain", "sending", called(9, "10.9.9.9")), row("c2", "plain", "sending")},
			step: "sending", next: "strict", atNext: 1, blocks: []string{"s1: it received plaintext RPC 9 s ago from 10.9.9.9, and no agent at that address has a certificate"}},
		{name: "sending, and a client does not report", rows: rows{row("s1", "plain", "sending"), row("c2", "", "", silent)},
			step: "sending", next: "strict", blocks: []string{"c2: it is unknown whether it has a certificate"}},
		{name: "sending, and the server does not trust a client's CA", rows: rows{row("s1", "plain", "sending", signed(ca, ca)), row("c2", "plain", "sending", signed(otherCA, ca))},
			step: "sending", next: "strict", atNext: 1, blocks: []string{"c2: s1 does not trust its certificate's CA (" + otherCA + ")"}},
		{name: "round 2 half done", rows: rows{row("s1", "plain", "strict"), row("s2", "plain", "ready"), row("c3", "plain", "ready")},
			step: "ready", next: "sending", safeTo: "strict", atNext: 1},
		{name: "all strict", rows: rows{row("s1", "plain", "strict"), row("c2", "plain", "strict"), row("c3", "plain", "sending")}, step: "strict"},

		{name: "strict too early", rows: rows{row("s1", "plain", "strict"), row("c2", "plain", "plain"), row("c3", "plain", "ready")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 2,
			hurt: []string{"c2: it has no certificate, and s1 refuses its RPC; give it a certificate"}},
		{name: "verify_incoming without verify_outgoing", rows: rows{row("s1", "plain", "ready", swapped), row("c2", "plain", "plain"), row("c3", "plain", "ready")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 2, hurt: []string{"c2: it has no certificate, and s1 refuses its RPC; give it a certificate"}},
		{name: "sending too early", rows: rows{row("s1", "plain", "plain"), row("c2", "plain", "sending")},
			step: "plain", next: "ready", safeTo: "ready", atNext: 1, hurt: []string{"s1: it has no certificate, and c2 dials only TLS: calls to it fail; give it a certificate"}},
		{name: "all strict, and a certificate has expired", rows: rows{row("s1", "plain", "strict"), row("c2", "plain", "strict", ends(-year))}, step: "strict",
			blocks: []string{"c2: its certificate expired"}, hurt: []string{"c2: its certificate expired on 2025-05-01: s1 refuses it"}},
		{name: "all strict, and a server has a client's certificate", rows: rows{row("s1", "plain", "strict", role("client")), row("c2", "plain", "strict")}, step: "strict",
			blocks: []string{"s1: it is a server and"}, hurt: []string{"s1: its certificate is not a server certificate (role client), and c2 verifies host names: calls to it fail"}},
		{name: "all strict, and a CA is not trusted", rows: rows{row("s1", "plain", "strict", signed(ca, ca)), row("c2", "plain", "strict", signed(otherCA, otherCA))}, step: "strict",
			blocks: []string{"c2: s1 does not trust its certificate's CA"}, hurt: []string{"c2: s1 does not trust its certificate's CA (" + otherCA + "), and refuses RPC with it"}},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(t, "rpc", "", "") })
	}
}

func TestStrictAndWeakest(t *testing.T) {
	good := rows{row("s1", "strict", "strict", wan("strict", keyA)), row("c2", "strict", "sending"), row("s1.dc2", "strict", "strict", wan("strict", keyA))}
	if v := encryption.Judge(good, now); !v.Strict || v.Weakest != "" || len(v.Warnings) != 0 {
		t.Errorf("all agents are strict, and the verdict is %+v", v)
	}
	if v := encryption.Judge(good, now); v.Damage == nil || v.Warnings == nil || v.Ladders[0].Blocks == nil {
		t.Error("an empty list is null in JSON")
	}
	if v := encryption.Judge(nil, now); v.Strict || v.Weakest == "" {
		t.Errorf("without agents, the verdict is %+v", v)
	}
	for name, c := range map[string]struct {
		bad     wire.EncryptionRow
		weakest string
	}{
		"plain HTTP":    {row("c9", "strict", "strict", func(r *wire.EncryptionRow) { r.PlainAPI = true }), "c9: gossip strict, RPC strict, plain HTTP open to the network"},
		"gossip":        {row("c9", "sending", "strict"), "c9: gossip sending, RPC strict"},
		"RPC":           {row("c9", "strict", "ready"), "c9: gossip strict, RPC ready"},
		"WAN":           {row("s9", "strict", "strict", wan("ready", keyA)), "s9: gossip strict, WAN gossip ready, RPC strict, broken now"},
		"server":        {row("s9", "strict", "sending"), "s9: gossip strict, RPC sending"},
		"host names":    {row("c9", "strict", "strict", func(r *wire.EncryptionRow) { r.VerifyServerHostname = false }), "c9: gossip strict, RPC strict, servers' host names not verified"},
		"silent":        {row("c9", "", "", silent), "c9: it has no posture tag: an older build"},
		"down, plain":   {row("c9", "plain", "plain", failed), "c9: gossip plain, RPC plain, broken now"},
		"no server":     {wire.EncryptionRow{Source: wire.EncryptionUnreachable, Note: "no server responded"}, "other datacenters, if there are any, which could not be queried"},
		"no datacenter": {wire.EncryptionRow{Datacenter: "dc9", Source: wire.EncryptionUnreachable, Note: "no path to datacenter"}, "datacenter dc9, which could not be queried"},
	} {
		for _, list := range []rows{append(slices.Clone(good), c.bad), append(rows{c.bad}, good...)} {
			if v := encryption.Judge(list, now); v.Strict || v.Weakest != c.weakest {
				t.Errorf("%s: strict %v, weakest %q, want %q", name, v.Strict, v.Weakest, c.weakest)
			}
		}
	}
	// The weakest agent is one with damage, then one with the lowest rung, then one with
	// the lowest sum.
	for want, list := range map[string]rows{
		"s2: gossip strict, RPC strict, broken now": {row("c1", "strict", "strict"), row("s1", "strict", "strict"), row("s2", "strict", "strict", ends(-time.Hour)), row("c3", "strict", "ready")},
		"c2: gossip plain, RPC plain":               {row("c1", "ready", "plain"), row("c2", "plain", "plain"), row("s1", "ready", "ready")},
		"c1: gossip ready, RPC plain":               {row("s1", "ready", "ready"), row("c1", "ready", "plain")},
	} {
		if v := encryption.Judge(list, now); v.Weakest != want {
			t.Errorf("the weakest is %q, want %q", v.Weakest, want)
		}
	}
	// An agent that is down but was strict comes back strict.
	// What a live agent announced before says nothing about now.
	v := encryption.Judge(append(slices.Clone(good), row("c8", "strict", "strict", fromTag)), now)
	if want(t, "silent", v.Silent, "c8: it did not answer"); v.Strict || v.Weakest != "" {
		t.Errorf("strict %v, weakest %q", v.Strict, v.Weakest)
	}
	if v := encryption.Judge(append(slices.Clone(good), row("c9", "strict", "strict", failed)), now); !v.Strict {
		t.Errorf("%+v", v)
	}
	// An agent with damage is not strict, whatever its settings.
	if v := encryption.Judge(append(slices.Clone(good), row("c9", "strict", "strict", ends(-time.Hour))), now); v.Strict {
		t.Error("an agent with an expired certificate counts as strict")
	}
}

func TestWarnings(t *testing.T) {
	report := &wire.EncryptionReport{
		Clock:        now.Add(-121 * time.Second),
		API:          []wire.EncryptionListener{{Kind: "http", Addr: "10.0.0.1:8500"}, {Kind: "http", Addr: "127.0.0.1:8500", Local: true}, {Kind: "https", Addr: "10.0.0.1:8501"}},
		Certificates: []wire.EncryptionCertificate{{Kind: "rpc", NotAfter: now}, {Kind: "https", NotAfter: now.Add(-time.Hour)}, {Kind: "ca", NotAfter: now.Add(47 * time.Hour)}, {Kind: "x", NotAfter: now}},
		Troubles: []wire.EncryptionTrouble{
			{Traffic: "gossip", Peer: "10.0.0.9", Reason: "the peer's gossip is plaintext", Count: 3, Last: &wire.EncryptionSeen{AgoSeconds: 4}},
			{Traffic: "rpc", Peer: "10.0.0.9", Reason: "old", Count: 3, Last: &wire.EncryptionSeen{AgoSeconds: 4000}},
		},
	}
	v := encryption.Judge(rows{
		row("s1", "strict", "strict", func(r *wire.EncryptionRow) { r.Report, r.PlainAPI = report, true }),
		row("c2", "strict", "strict", ends(29*24*time.Hour+time.Hour)), row("c3", "strict", "strict", ends(31*24*time.Hour)),
		row("c4", "sending", "ready", failed), row("c5", "", "", failed, silent),
		row("c6", "strict", "strict", fromTag, func(r *wire.EncryptionRow) { r.PlainAPI = true }),
		row("c7", "plain", "strict", failed),
	}, now)
	want(t, "warnings", v.Warnings,
		"c2: its certificate expires in 29 days, on 2026-05-30",
		"c4: it is down, and last reported gossip sending, RPC ready: force-leave it if",
		"c5: it is down, and its encryption is unknown",
		"c6: it serves the API in plaintext to the network: set addresses.http",
		"c7: other agents see it as down, but it may be running: fix what is broken, and force-leave it only if it still does not come back",
		"s1: it serves the API in plaintext on 10.0.0.1:8500: set addresses.http (or client_addr) to 127.0.0.1, or ports.http = -1 with ports.https",
		"s1: its clock is 2m1s off",
		"s1: its HTTPS certificate expired on 2026-05-01", "s1: a CA that it trusts expires in 1 day, on 2026-05-03",
		"s1: gossip with 10.0.0.9 failed (3 times, last 4 s ago): the peer's gossip is plaintext")
}

// An agent that is separated from others cannot know their state.
func TestJudgeApart(t *testing.T) {
	fault := wire.EncryptionTrouble{Traffic: "gossip", Peer: "10.0.0.9", Reason: "the peer uses another key", Apart: true, Last: &wire.EncryptionSeen{AgoSeconds: 4}}
	of := func(t wire.EncryptionTrouble) rows {
		return rows{row("c1", "strict", "strict", func(r *wire.EncryptionRow) { r.Report.Troubles = []wire.EncryptionTrouble{t} })}
	}
	v := encryption.Judge(of(fault), now)
	want(t, "damage", v.Damage, "c1: its gossip with 10.0.0.9 failed, and it does not see that agent as alive (last 4 s ago): the peer uses another key")
	want(t, "warnings", v.Warnings)
	if v.Strict {
		t.Error("it is strict")
	}
	// An agent is not named again if its damage is already explained.
	v = encryption.Judge(append(of(fault), row("s9", "ready", "strict", failed)), now)
	want(t, "damage", v.Damage, "s9: it last reported ready: it sends plaintext, and c1 refuses")
	old, outsider := fault, fault
	old.Last, outsider.Apart = &wire.EncryptionSeen{AgoSeconds: 61}, false
	for _, tr := range []wire.EncryptionTrouble{old, outsider} {
		if v := encryption.Judge(of(tr), now); !v.Strict || len(v.Damage) > 0 {
			t.Errorf("%+v: %+v", tr, v)
		}
	}
}

// A verdict on many agents stays short and does not depend on their order.
func TestJudgeMany(t *testing.T) {
	var list rows
	for i := range 500 {
		list = append(list, row(fmt.Sprintf("c%03d", i), "plain", "plain"))
	}
	list = append(list, row("s1", "strict", "strict"), row("s2", "sending", "strict"))
	v := encryption.Judge(list, now)
	if n := len(v.Damage); n > 51 || v.Damage[n-1].Node != "" || !strings.HasPrefix(v.Damage[n-1].Why, "and ") {
		t.Errorf("%d findings, the last %+v", n, v.Damage[n-1])
	}
	slices.Reverse(list)
	if again := encryption.Judge(list, now); fmt.Sprint(again) != fmt.Sprint(v) {
		t.Error("the order of the rows changes the verdict")
	}
}

func TestDaysLeft(t *testing.T) {
	for in, days := range map[time.Duration]int{0: 0, time.Hour: 0, 24 * time.Hour: 1, 47 * time.Hour: 1, -time.Second: -1, -24 * time.Hour: -1, -25 * time.Hour: -2} {
		if got := encryption.DaysLeft(now.Add(in), now); got != days {
			t.Errorf("%s: %d days, want %d", in, got, days)
		}
	}
}

func TestBehind(t *testing.T) {
	list := rows{
		row("s1", "strict", "strict", wan("ready", keyA)), row("s2", "sending", "sending"), row("c3", "sending", "sending"), row("c4", "strict", "strict", fromTag),
		row("c5", "sending", "ready", failed), row("c6", "strict", "strict", failed), row("c7", "strict", "strict", silent), {Datacenter: "dc2", Note: "no path"},
	}
	want(t, "ready", encryption.Behind(list, tlsutil.Ready, now), "c4: it did not answer", "c7: it has no posture tag", "dc2: no path")
	want(t, "sending", encryption.Behind(list, tlsutil.Sending, now), "c4: it did not answer", "c5: it is down, and last reported gossip sending, RPC ready",
		"c7: it has no", "s1: gossip ready (WAN), RPC strict", "dc2: no path")
	want(t, "strict", encryption.Behind(list, tlsutil.Strict, now), "c3: gossip sending, RPC sending", "c4: it did", "c5: it is down", "c7: it has no", "s1: gossip ready (WAN)", "s2: gossip sending, RPC sending", "dc2: no path")
	// An agent that is cut off has not reached a step with the others.
	want(t, "early", encryption.Behind(rows{row("s1", "strict", "strict"), row("c2", "ready", "strict")}, tlsutil.Ready, now), "c2: it sends plaintext, and s1 refuses")
}

// Plaintext of the last minute blocks the last step for the rest of that minute, and names the agent that sent it.
func TestPlaintextEnds(t *testing.T) {
	v := encryption.Judge(rows{row("s1", "sending", "plain", heard(20, "10.0.0.2")), row("c2", "sending", "plain"), row("c3", "sending", "plain", heard(-1, ""), fromTag)}, now)
	blocks := ladder(t, v, "gossip", "LAN", "dc1").Blocks
	want(t, "blocks", blocks, "c3: it received plaintext gossip recently from an agent", "s1: it received plaintext gossip 20 s ago from c2 (10.0.0.2)")
	if len(blocks) == 2 && (blocks[0].EndsInSeconds != 61 || blocks[1].EndsInSeconds != 41) {
		t.Errorf("%+v", blocks)
	}
}

func TestWithoutPostQuantum(t *testing.T) {
	sees := func(addrs ...string) func(*wire.EncryptionRow) {
		return func(r *wire.EncryptionRow) { r.Report.RPC.WithoutPostQuantum = addrs }
	}
	v := encryption.Judge(rows{row("s1", "strict", "strict", sees("10.0.0.3", "10.9.9.9")), row("s2", "strict", "strict", sees("10.0.0.3")), row("c3", "strict", "strict")}, now)
	want(t, "agents", v.WithoutPostQuantum, "c3: its RPC with s1 and s2 does not use", "10.9.9.9: its RPC with s1 does not use")

	v = encryption.Judge(rows{row("s1", "strict", "strict", func(r *wire.EncryptionRow) { r.Report.RPC.OnlyClassical = true })}, now)
	want(t, "an agent without connections", v.WithoutPostQuantum, "s1: its tls_ecdh_curves contains no")
}

// Each agent says itself from when on its certificates are worth a warning.
func TestThresholdsOfAgents(t *testing.T) {
	const day = 24 * time.Hour
	from := func(days int) func(*wire.EncryptionRow) {
		return func(r *wire.EncryptionRow) { r.Report.Thresholds = &wire.EncryptionThresholds{WarningDays: days} }
	}
	v := encryption.Judge(rows{
		row("s1", "strict", "strict", ends(40*day)), row("c2", "strict", "strict", ends(40*day), from(45)),
		row("c3", "strict", "strict", ends(20*day)), row("c4", "strict", "strict", ends(20*day), from(10)),
	}, now)
	want(t, "warnings", v.Warnings, "c2: its certificate expires in 40 days", "c3: its certificate expires in 20 days")
}

// Only servers know the key exchanges of their connections, so nothing is claimed without their reports.
func TestPostQuantumIsClaimedOnlyIfKnown(t *testing.T) {
	s1, c3 := row("s1", "strict", "strict"), row("c3", "strict", "strict")
	for name, c := range map[string]struct {
		rows    rows
		claimed bool
	}{
		"all have reported":        {rows{s1, c3}, true},
		"a client of Consul":       {rows{s1, row("c3", "strict", "strict", silent)}, true},
		"a server that is down":    {rows{s1, row("s2", "strict", "strict", failed)}, true},
		"a server of Consul":       {rows{s1, row("s2", "strict", "strict", silent)}, false},
		"a server without answer":  {rows{s1, row("s2", "strict", "strict", fromTag)}, false},
		"a datacenter without any": {rows{s1, {Datacenter: "dc2", Source: wire.EncryptionUnreachable}}, false},
		"a client alone":           {rows{c3}, false},
	} {
		said := fmt.Sprint(encryption.Words(&wire.EncryptionStatus{Rows: c.rows, Verdict: encryption.Judge(c.rows, now)}, "lictor"))
		if strings.Contains(said, "All RPC over TLS uses a post-quantum") != c.claimed {
			t.Errorf("%s: %s", name, said)
		}
	}
}

// A reload says which agents a server is going to refuse. It must not name those for which the status
// says that the step is safe.
func TestRefuses(t *testing.T) {
	server := row("s1", "plain", "ready", signed(ca, ca))
	for name, c := range map[string]struct {
		caller wire.EncryptionRow
		want   string
	}{
		"it has a certificate, and calls in plaintext": {row("c2", "plain", "ready"), ""},
		"without a report":             {row("c2", "plain", "ready", fromTag), ""},
		"no certificate":               {row("c2", "plain", "plain"), "it has no certificate"},
		"a certificate of another CA":  {row("c2", "plain", "ready", signed(otherCA, ca)), "s1 does not trust its certificate's CA"},
		"of a CA that it lacks itself": {row("c2", "plain", "ready", signed("", ca)), "it is unknown which agents accept it"},
		"an expired certificate":       {row("c2", "plain", "ready", func(r *wire.EncryptionRow) { r.CertNotAfter = now.Add(-time.Hour) }), "expired"},
		"another program":              {row("c2", "plain", "ready", silent), "it is unknown whether it has a certificate"},
	} {
		if got := encryption.Refuses(server, c.caller, now); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		safe := encryption.Judge([]wire.EncryptionRow{server, c.caller}, now)
		if ladder := safe.Ladders[len(safe.Ladders)-1]; (ladder.SafeTo == "strict") != (c.want == "") {
			t.Errorf("%s: the status says that it is safe to go to %q", name, ladder.SafeTo)
		}
	}
}

// An agent whose RPC fails with every server is damage, and the finding names RPC as the cause.
func TestAgentThatReachesNoServer(t *testing.T) {
	cutOff := func(r *wire.EncryptionRow) {
		r.Report.Troubles = []wire.EncryptionTrouble{
			{Traffic: "rpc", Peer: "10.0.0.1", Reason: "timeout", Apart: true, Last: &wire.EncryptionSeen{AgoSeconds: 3}},
		}
	}
	v := encryption.Judge([]wire.EncryptionRow{row("s1", "strict", "strict"), row("c2", "strict", "strict", cutOff)}, now)
	want(t, "damage", v.Damage, "c2…its RPCs to every server fail…10.0.0.1…timeout")
}

// The row of a datacenter that does not answer is not an agent. An agent without a report counts, and is unknown.
func TestLaddersCountAgents(t *testing.T) {
	rows := []wire.EncryptionRow{
		row("s1", "ready", "ready"), row("c2", "ready", "ready"), row("c3", "ready", "ready", failed), row("c4", "ready", "ready", silent),
		{Datacenter: "dc2", Source: wire.EncryptionUnreachable},
	}
	ladders := encryption.Judge(rows, now).Ladders
	for _, traffic := range []string{"gossip", "rpc"} {
		i := slices.IndexFunc(ladders, func(l wire.EncryptionLadder) bool { return l.Traffic == traffic })
		if i < 0 || ladders[i].Agents != 4 || ladders[i].Unknown != 2 {
			t.Errorf("%s: want 4 agents, of which 2 are unknown: %+v", traffic, ladders)
		}
	}
}

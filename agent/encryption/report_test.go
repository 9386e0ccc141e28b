package encryption_test

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const keyA, keyB = "00112233aabbccdd", "ffeeddccbbaa0099"

// whole returns a report with every field set.
func whole() *wire.EncryptionReport {
	at := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	pool := wire.EncryptionGossip{
		Posture: "sending", Key: keyA, OtherKeys: []string{keyB}, VerifyOutgoing: true, Since: at, PlaintextPackets: 1, PlaintextStreams: 2,
		EncryptedPackets: 3, EncryptedStreams: 4, RefusedPlaintext: 5, RefusedKey: 6, RefusedLabel: 7,
		LastPlaintext: &wire.EncryptionSeen{AgoSeconds: 9, From: "10.0.0.2"},
		Peers:         []wire.EncryptionPeer{{Addr: "10.0.0.2", Plaintext: 1, Encrypted: 2, Refused: 3}},
	}
	wan := pool
	wan.Posture = "strict"
	return &wire.EncryptionReport{
		Clock: at, LAN: pool, WAN: &wan,
		RPC: wire.EncryptionRPC{Posture: "sending", Listens: true, VerifyOutgoing: true, VerifyServerHostname: true,
			Accepted: wire.EncryptionRPCCount{Plaintext: 1, Unverified: 2, Verified: 3, Refused: 4}, Dialled: wire.EncryptionRPCCount{Verified: 5},
			LastPlaintext: &wire.EncryptionSeen{AgoSeconds: 7, From: "10.0.0.3"}},
		API:          []wire.EncryptionListener{{Kind: "https", Addr: "10.0.0.1:8501", VerifyIncoming: true}},
		Certificates: []wire.EncryptionCertificate{{Kind: "rpc", Role: "server", Issuer: "CN=CA", NotAfter: at, DaysLeft: 3}},
		CA:           keyA, Trusts: []string{keyA, keyB},
		Troubles: []wire.EncryptionTrouble{{Traffic: "gossip", Peer: "10.0.0.9", Reason: "its gossip is plaintext", Last: &wire.EncryptionSeen{AgoSeconds: 1}, Count: 3}},
	}
}

func TestEncodeAndDecode(t *testing.T) {
	r := whole()
	b, err := encryption.Encode(r)
	if err != nil || len(b) > encryption.MaxAnswer {
		t.Fatalf("%d bytes, %v", len(b), err)
	}
	back, err := encryption.Decode(b)
	if err != nil || !reflect.DeepEqual(back, r) {
		t.Errorf("%v\n%+v\nwant\n%+v", err, back, r)
	}
	t.Logf("a full report has %d bytes", len(b))
}

// A long report is cut to fit into an answer, and keeps the most important parts. Encode
// does not change the original.
func TestEncodeShortensReports(t *testing.T) {
	r := whole()
	long := strings.Repeat("ü", 5000)
	for i := range 1000 {
		addr := fmt.Sprintf("2001:db8:aaaa:bbbb:cccc:dddd:eeee:%x", i)
		peer := wire.EncryptionPeer{Addr: addr, Plaintext: 1 << 62, Encrypted: 1 << 62, Refused: 1 << 62}
		r.LAN.Peers, r.RPC.Peers = append(r.LAN.Peers, peer), append(r.RPC.Peers, peer)
		r.LAN.OtherKeys = append(r.LAN.OtherKeys, keyB)
		r.Trusts = append(r.Trusts, keyB)
		r.Troubles = append(r.Troubles, wire.EncryptionTrouble{Traffic: "rpc", Peer: addr, Node: long, Reason: long, Last: &wire.EncryptionSeen{}})
		r.API = append(r.API, wire.EncryptionListener{Kind: "http", Addr: long})
		r.Certificates = append(r.Certificates, wire.EncryptionCertificate{Kind: "peer", Issuer: long, NotAfter: time.Now()})
	}
	r.WAN.Peers, r.WAN.OtherKeys = r.LAN.Peers, r.LAN.OtherKeys
	b, err := encryption.Encode(r)
	if err != nil || len(b) > encryption.MaxAnswer {
		t.Fatalf("%d bytes, %v", len(b), err)
	}
	back, err := encryption.Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	if !back.Cut || back.LAN.Posture != "sending" || back.LAN.Key != keyA || back.WAN.Posture != "strict" || back.RPC.Posture != "sending" ||
		len(back.Certificates) == 0 || back.Certificates[0].Kind != "rpc" || back.LAN.LastPlaintext == nil {
		t.Errorf("an important part is missing: %+v", back)
	}
	if len(r.LAN.Peers) != 1001 || len(r.WAN.Peers) != 1001 || len(r.Troubles) != 1001 || r.Troubles[1].Reason != long || r.Cut {
		t.Error("the report itself was shortened")
	}
	few := whole()
	few.Troubles[0].Reason = long[:1000]
	if b, err := encryption.Encode(few); err != nil || len(b) > encryption.MaxAnswer || few.Troubles[0].Reason != long[:1000] {
		t.Errorf("%d bytes, %v, or the report itself was shortened", len(b), err)
	}
	if encryption.BoundLocal(few); few.Troubles[0].Reason != long[:1000] {
		t.Error("an agent shortens its own reasons")
	}
	if len(back.Trusts) != 0 {
		t.Error("a shortened list of CAs looks complete")
	}
}

// The advice at the end of a reason survives the cut, even in a long report.
func TestEncodeKeepsAdvice(t *testing.T) {
	const fix = "set verify_outgoing = true here, with ca_file, cert_file and key_file, or verify_incoming = false there while the cluster is being changed"
	r := whole()
	r.API = append(r.API, wire.EncryptionListener{Kind: "http", Addr: "127.0.0.1:8500", Local: true})
	for i := range 5 {
		r.Certificates = append(r.Certificates, wire.EncryptionCertificate{Kind: "ca", Role: "CA", Issuer: "CN=Consul Agent CA 298756298756298756", NotAfter: time.Now()})
		r.Troubles = append(r.Troubles, wire.EncryptionTrouble{Traffic: "rpc", Peer: "10.0.0.9", Last: &wire.EncryptionSeen{}})
		r.Troubles[i].Reason = "the server refuses plaintext " + strings.Repeat("and says much of it ", 20) + ": " + fix
	}
	b, err := encryption.Encode(r)
	if err != nil {
		t.Fatal(err)
	}
	back, err := encryption.Decode(b)
	if err != nil || len(back.Troubles) == 0 || !strings.HasPrefix(back.Troubles[0].Reason, "the server refuses plaintext") || !strings.HasSuffix(back.Troubles[0].Reason, ": "+fix) {
		t.Errorf("%v, %+v", err, back)
	}
	if r.Certificates[1].Issuer == "" {
		t.Error("the report itself was shortened")
	}
}

// badReports are answers that Decode must reject.
func badReports(t testing.TB) map[string][]byte {
	t.Helper()
	change := func(f func(*wire.EncryptionReport)) []byte {
		r := whole()
		f(r)
		var b []byte
		h := &codec.MsgpackHandle{}
		h.TimeNotBuiltin = true // as in gossip
		if err := codec.NewEncoderBytes(&b, h).Encode(r); err != nil {
			t.Fatal(err)
		}
		return b
	}
	good := change(func(*wire.EncryptionReport) {})
	if _, err := encryption.Decode(good); err != nil {
		t.Fatal(err)
	}
	return map[string][]byte{
		"nothing": nil, "a number": {7}, "an array": {0x90}, "text": []byte("\xa4text"), "an empty map": {0x80}, "cut off": good[:len(good)/2],
		"a wrong length": {0xdf, 0xff, 0xff, 0xff, 0xff}, "too deep": append(bytes.Repeat([]byte{0x81, 0xa1, 'l'}, 200), 0x80),
		"too long":         append(good, make([]byte, encryption.MaxAnswer)...),
		"no posture":       change(func(r *wire.EncryptionReport) { r.LAN.Posture = "" }),
		"unknown posture":  change(func(r *wire.EncryptionReport) { r.WAN.Posture = "\x1b[2J" }),
		"no RPC posture":   change(func(r *wire.EncryptionReport) { r.RPC.Posture = "outgoing" }),
		"no key":           change(func(r *wire.EncryptionReport) { r.LAN.Key = "" }),
		"plain with a key": change(func(r *wire.EncryptionReport) { r.LAN.Posture = "plain" }),
		"a key itself":     change(func(r *wire.EncryptionReport) { r.LAN.Key = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=" }),
		"another key":      change(func(r *wire.EncryptionReport) { r.LAN.OtherKeys = []string{"x"} }),
		"a CA":             change(func(r *wire.EncryptionReport) { r.CA = "x" }),
		"CAs":              change(func(r *wire.EncryptionReport) { r.Trusts = []string{keyA, "\x00"} }),
	}
}

func TestDecodeRefuses(t *testing.T) {
	for name, b := range badReports(t) {
		if r, err := encryption.Decode(b); err == nil || r != nil {
			t.Errorf("%s: decoded as %+v", name, r)
		} else if len(err.Error()) > 100 {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, b := range badReports(f) {
		f.Add(b)
	}
	b, err := encryption.Encode(whole())
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := encryption.Decode(b)
		if err != nil {
			return
		}
		again, err := encryption.Encode(r)
		if err != nil || len(again) > encryption.MaxAnswer {
			t.Errorf("what was read cannot be said again: %d bytes, %v", len(again), err)
		}
		row := wire.EncryptionRow{Node: "a", Status: "alive", Report: r, Gossip: r.LAN.Posture, RPC: r.RPC.Posture}
		encryption.Judge([]wire.EncryptionRow{row}, time.Now())
		if _, err := members.ParseEncryption(encryption.Summary(r, gossip.LAN).String()); err != nil && len(r.Certificates) == 0 {
			t.Errorf("%+v has no tag: %v", r, err)
		}
	})
}

func TestCounts(t *testing.T) {
	at := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	a, b, c := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("::ffff:10.0.0.3")
	g := encryption.ReportGossip(tlsutil.Sending, keyA, nil, gossip.Traffic{
		Since: at, Total: gossip.Counts{PlaintextPackets: 5, EncryptedStreams: 2, RefusedKey: 1, LastPlaintext: at.Add(-3 * time.Second)},
		Peers: map[netip.Addr]gossip.Counts{
			a: {EncryptedPackets: 100},
			b: {PlaintextPackets: 2, PlaintextStreams: 1, LastPlaintext: at.Add(-time.Hour)},
			c: {PlaintextPackets: 3, RefusedLabel: 2, LastPlaintext: at.Add(-3 * time.Second)},
		},
	}, at)
	if g.LastPlaintext == nil || *g.LastPlaintext != (wire.EncryptionSeen{AgoSeconds: 3, From: "10.0.0.3"}) {
		t.Errorf("last plaintext: %+v", g.LastPlaintext)
	}
	if len(g.Peers) != 3 || g.Peers[0].Addr != c.String() || g.Peers[0].Refused != 2 || g.Peers[1] != (wire.EncryptionPeer{Addr: "10.0.0.2", Plaintext: 3}) || g.Peers[2].Encrypted != 100 {
		t.Errorf("peers: %+v", g.Peers)
	}
	if g.PlaintextPackets != 5 || g.EncryptedStreams != 2 || g.RefusedKey != 1 || !g.Since.Equal(at) {
		t.Errorf("%+v", g)
	}
	var r wire.EncryptionRPC
	encryption.CountRPC(&r, rpc.Traffic{Total: rpc.Counts{Plaintext: 1, LastPlaintext: at.Add(time.Second)}, Peers: map[netip.Addr]rpc.Counts{b: {Plaintext: 1, Unverified: 2, Verified: 3, Refused: 4, LastPlaintext: at.Add(time.Second)}}},
		rpc.Traffic{Total: rpc.Counts{Verified: 9}}, at)
	if r.Accepted.Plaintext != 1 || r.Dialled.Verified != 9 || len(r.Peers) != 1 || r.Peers[0] != (wire.EncryptionPeer{Addr: "10.0.0.2", Plaintext: 1, Encrypted: 5, Refused: 4}) {
		t.Errorf("%+v", r)
	}
	if *r.LastPlaintext != (wire.EncryptionSeen{From: "10.0.0.2"}) { // the clock was set back: not a time in the future
		t.Errorf("%+v", r.LastPlaintext)
	}
	if encryption.Seen(time.Time{}, a, at) != nil {
		t.Error("Seen returns a value for the zero time")
	}
	for ago, recent := range map[int64]bool{-1: true, 0: true, 60: true, 61: false} {
		if got := encryption.IsRecent(&wire.EncryptionSeen{AgoSeconds: ago}); got != recent {
			t.Errorf("%d s ago is recent: %v", ago, got)
		}
	}
	report := whole()
	if lan, wan := encryption.Summary(report, gossip.LAN), encryption.Summary(report, gossip.WAN); lan.String() != "1:e:"+keyA+":eh:s:20574:gr" || wan.Gossip != tlsutil.Strict {
		t.Errorf("%s and %s", lan, wan)
	}
}

func TestApart(t *testing.T) {
	member := func(name, addr string, status serf.MemberStatus) serf.Member {
		return serf.Member{Name: name, Addr: net.ParseIP(addr), Status: status}
	}
	me, other := member("me", "10.0.0.1", serf.StatusAlive), member("other", "10.0.0.2", serf.StatusAlive)
	gone, left := member("gone", "10.0.0.3", serf.StatusFailed), member("left", "10.0.0.4", serf.StatusLeft)
	for name, c := range map[string]struct {
		peer    string
		began   bool
		members []serf.Member
		apart   bool
		wan     bool
	}{
		"no other members, and an outsider refuses this agent":    {"10.0.0.9", true, []serf.Member{me}, true, false},
		"no other members, and this agent refuses an outsider":    {"10.0.0.9", false, []serf.Member{me}, true, false},
		"no other members, and the peer has this agent's address": {"10.0.0.1", true, []serf.Member{me}, true, false},
		"the only other member is down":                           {"10.0.0.9", false, []serf.Member{me, gone}, true, false},
		"an outsider refuses this agent":                          {"10.0.0.9", true, []serf.Member{me, other}, true, false},
		"this agent refuses a member that it sees as down":        {"10.0.0.3", false, []serf.Member{me, other, gone}, true, false},
		"a live member has the address of one that is down":       {"10.0.0.3", true, []serf.Member{me, gone, member("new", "10.0.0.3", serf.StatusAlive)}, false, false},
		"a member that has left refuses this agent":               {"10.0.0.4", true, []serf.Member{me, other, left}, true, false},
		"this agent refuses an outsider":                          {"10.0.0.9", false, []serf.Member{me, other}, false, false},
		"a live member refused this agent":                        {"10.0.0.2", true, []serf.Member{me, other}, false, false},
		"the only server refuses an outsider":                     {peer: "10.0.0.9", members: []serf.Member{me}, wan: true},
		"an outsider refuses the only server":                     {peer: "10.0.0.9", began: true, members: []serf.Member{me}, apart: true, wan: true},
	} {
		kind := gossip.LAN
		if c.wan {
			kind = gossip.WAN
		}
		if got := encryption.Apart(gossip.Trouble{Peer: netip.MustParseAddr(c.peer), Began: c.began}, kind, members.List(func() []serf.Member { return c.members }), "me"); got != c.apart {
			t.Errorf("%s: apart %v", name, got)
		}
	}
}

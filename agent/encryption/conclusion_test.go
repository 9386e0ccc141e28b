package encryption_test

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/encryption"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// What a row leaves open is said, and not taken for good.
func TestWordsNameWhatIsUnknown(t *testing.T) {
	known := func(r *wire.EncryptionRow) { r.PlainPorts = &wire.EncryptionPlainPorts{} }
	inArea := func(r *wire.EncryptionRow) { r.Report.Areas = []wire.EncryptionArea{{Datacenter: "dc2", TLS: true}} }
	leaving := func(r *wire.EncryptionRow) { r.Status = "leaving" }
	s1 := row("s1", "strict", "strict", known, inArea)
	for want, other := range map[string]wire.EncryptionRow{
		"whether DNS and the local port on c2 are open": row("c2", "strict", "strict"), // the row has no PlainPorts
		"unknown for s2, TLS from the other servers":    row("s2", "strict", "strict", known, fromTag),
		"No response from c2.":                          row("c2", "strict", "strict", known, fromTag, leaving),
	} {
		rows := []wire.EncryptionRow{s1, other}
		said := fmt.Sprint(encryption.Words(&wire.EncryptionStatus{Rows: rows, Verdict: encryption.Judge(rows, now)}, "lictor"))
		if !strings.Contains(said, want) || strings.Contains(said, "Everything is strict.") {
			t.Errorf("want %q: %s", want, said)
		}
	}
}

// A report that is shortened keeps the listener that makes its agent not strict.
func TestShortReportKeepsOpenListener(t *testing.T) {
	r := &wire.EncryptionReport{}
	for range 20 {
		r.API = append(r.API, wire.EncryptionListener{Kind: "http", Addr: "127.0.0.1:8500", Local: true})
	}
	r.API = append(r.API, wire.EncryptionListener{Kind: "http", Addr: "10.0.0.1:8500"})
	encryption.BoundLocal(r)
	if !r.Cut || !encryption.Summary(r, gossip.LAN).PlainAPI {
		t.Errorf("%+v", r.API)
	}
}

func TestOpenPortsAreThoseWithoutEncryption(t *testing.T) {
	open := encryption.OpenPorts{}
	open.Add("https", "c1")
	open.Add("http", "c2")
	open.Add("dns", "c3")
	if got, want := open.String(), "Open to the network without encryption: DNS on c3; HTTP on c2."; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

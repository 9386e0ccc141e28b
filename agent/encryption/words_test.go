package encryption_test

import (
	"slices"
	"testing"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// Of a tag that may lag, only the posture "strict" is shown.
func TestCertainOmitsWhatMayLag(t *testing.T) {
	lags := func(r *wire.EncryptionRow) { r.TagMayLag = true }
	for _, c := range []struct {
		row              wire.EncryptionRow
		gossip, rpc, key string
	}{
		{row("c1", "ready", "ready"), "ready", "ready", keyA},
		{row("c2", "ready", "strict", fromTag, lags), "", "strict", ""},
		{row("c3", "strict", "ready", fromTag, lags), "strict", "", ""},
	} {
		if got := encryption.WithoutStaleFields(c.row); got.Gossip != c.gossip || got.RPC != c.rpc || got.Key != c.key {
			t.Errorf("%s: gossip %q, RPC %q, key %q", got.Node, got.Gossip, got.RPC, got.Key)
		}
	}
}

// A network area is shown with TLS only if every server of the datacenter has reported that it uses TLS there.
func TestWordsAboutANetworkArea(t *testing.T) {
	withTLS := func(r *wire.EncryptionRow) { r.Report.Areas = []wire.EncryptionArea{{Datacenter: "dc2", TLS: true}} }
	withoutTLS := func(r *wire.EncryptionRow) { r.Report.Areas = []wire.EncryptionArea{{Datacenter: "dc2"}} }
	encrypted, plaintext := encryption.Span{Text: "TLS", Mood: encryption.Good}, encryption.Span{Text: "plaintext gossip", Mood: encryption.Fair}
	for name, c := range map[string]struct {
		other wire.EncryptionRow
		want  []encryption.Span
	}{
		"all servers use TLS": {row("s2", "strict", "strict", withTLS), []encryption.Span{encrypted}},
		"a client is silent":  {row("c2", "strict", "strict", silent), []encryption.Span{encrypted}},
		"a server is silent": {row("s2", "strict", "strict", silent), []encryption.Span{
			{Text: "unknown for s2, TLS from the other servers", Mood: encryption.Fair},
		}},
		"a server could use TLS": {row("s2", "ready", "ready", withoutTLS), []encryption.Span{
			plaintext, {Text: " from s2. To encrypt it: lictor operator area update -peer-datacenter=dc2 -use-tls=true -datacenter=dc1"},
		}},
		"a server has no certificate": {row("s2", "plain", "plain", withoutTLS), []encryption.Span{plaintext, {Text: " from s2."}}},
	} {
		rows := []wire.EncryptionRow{c.other, row("s1", "strict", "strict", withTLS)}
		got := encryption.Words(&wire.EncryptionStatus{Rows: rows, Verdict: encryption.Judge(rows, now)}, "lictor")[0].Spans
		if want := append([]encryption.Span{{Text: "Network area from dc1 to dc2: "}}, c.want...); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

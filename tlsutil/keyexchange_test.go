package tlsutil

import (
	"crypto/tls"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

func mustCurves(t *testing.T, text string) []tls.CurveID {
	t.Helper()
	ids, err := ParseCurves(text)
	if err != nil {
		t.Fatal(err)
	}
	return ids
}

func TestParseCurves(t *testing.T) {
	for text, want := range map[string][]tls.CurveID{
		"":                      nil,
		"P-384":                 {tls.CurveP384},
		" P-521, X25519,P-521,": {tls.X25519, tls.CurveP521},
		"X25519MLKEM768,P-256":  {tls.X25519MLKEM768, tls.CurveP256},
	} {
		if got := mustCurves(t, text); !slices.Equal(got, want) {
			t.Errorf("%q: %v, want %v", text, got, want)
		}
	}
	for _, text := range []string{",", "P256", "x25519", "X25519,X25519MLKEM786", "X25519 P-256"} {
		if _, err := ParseCurves(text); err == nil || !strings.Contains(err.Error(), "X25519MLKEM768,X25519,P-256,P-384,P-521") {
			t.Errorf("%q: %v, want an error with the names", text, err)
		}
	}
}

func TestCurvesThatContradict(t *testing.T) {
	for want, s := range map[string]Stanza{
		"tls_min_version = TLSv1_0":    {Curves: mustCurves(t, "P-256"), MinVersion: "TLSv1_0"},
		"tls_min_version = TLSv1_1":    {Curves: mustCurves(t, "P-256"), MinVersion: "TLSv1_1"},
		"require_post_quantum is true": {Curves: mustCurves(t, "X25519,P-256"), RequirePostQuantum: true},
	} {
		if _, err := New(Config{InternalRPC: s}, nil); err == nil || !strings.Contains(err.Error(), "tls.internal_rpc.tls_ecdh_curves") || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// Every tls.Config of a protocol has the curves of that protocol, whichever side opens the connection.
func TestCurvesOfEveryConnection(t *testing.T) {
	expect.NotApproved(t, "X25519")
	ca := mustCA(t)
	cert := mustIssue(t, ca, RoleServer, "dc1")
	hash, err := PublicKeyHash(leafOf(t, ca).PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(slices.Concat(cert.Cert, ca.Cert), cert.Key)
	if err != nil {
		t.Fatal(err)
	}
	made := func(tc *tls.Config, err error) *tls.Config {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return tc
	}
	for _, row := range []struct {
		rpc, https         string
		require            bool
		wantRPC, wantHTTPS []tls.CurveID
	}{
		{"P-384", "X25519,P-521", false, []tls.CurveID{tls.CurveP384}, []tls.CurveID{tls.X25519, tls.CurveP521}},
		{"", "X25519MLKEM768", false, configurableCurves, []tls.CurveID{tls.X25519MLKEM768}},
		{"X25519MLKEM768,P-256", "", true, []tls.CurveID{tls.X25519MLKEM768}, configurableCurves},
	} {
		cfg := rpcConfig(ca.Cert, cert, true, true, false)
		cfg.HTTPS = cfg.InternalRPC
		cfg.InternalRPC.Curves, cfg.HTTPS.Curves, cfg.InternalRPC.RequirePostQuantum = mustCurves(t, row.rpc), mustCurves(t, row.https), row.require
		c := mustNew(t, cfg)
		probe := func(https bool) *tls.Config {
			return c.ProbeConfig(ProbeOptions{HTTPS: https, OurVersions: true, OnServerCert: func(tls.ConnectionState) {}, OnCertRequest: func() {}})
		}
		join := JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul", KeyExchanges: cfg.InternalRPC.KeyExchanges()}
		for name, conn := range map[string]struct {
			ours            *tls.Config
			incoming, https bool
		}{
			"IncomingRPC":      {made(c.IncomingRPC()), true, false},
			"IncomingJoining":  {made(c.IncomingJoining()), true, false},
			"IncomingHTTPS":    {made(c.IncomingHTTPS()), true, true},
			"OutgoingRPC":      {made(c.OutgoingRPC("dc1")), false, false},
			"VerifyingRPC":     {made(c.VerifyingRPC("dc1")), false, false},
			"FallbackRPC":      {c.FallbackRPC(), false, false},
			"JoinTarget":       {made(join.Config(nil)), false, false},
			"a probe of RPC":   {probe(false), false, false},
			"a probe of HTTPS": {probe(true), false, true},
		} {
			permitted := row.wantRPC
			if conn.https {
				permitted = row.wantHTTPS
			}
			for _, id := range configurableCurves {
				for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
					server, client := conn.ours, &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{id}, MaxVersion: version}
					if !conn.incoming {
						server, client = client, server
					}
					_, _, serverErr, clientErr := handshake(t, server, client)
					want := slices.Contains(permitted, id) && (version == tls.VersionTLS13 || isClassical(id))
					if got := serverErr == nil && clientErr == nil; got != want {
						t.Errorf("%+v: %s with a peer that has only %s and %s: %v, %v", row, name, id, tls.VersionName(version), serverErr, clientErr)
					}
				}
			}
		}
	}
}

// Both ends name the setting if they have no curve in common, and a connection does not outlive its curve.
func TestCurvesChange(t *testing.T) {
	ca := mustCA(t)
	with := func(text string) Config {
		cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true)
		cfg.InternalRPC.Curves = mustCurves(t, text)
		return cfg
	}
	server, client := mustNew(t, with("")), mustNew(t, with("P-256"))
	in, err := server.IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	out, err := client.OutgoingRPC("dc1")
	if err != nil {
		t.Fatal(err)
	}
	conn, _, serverErr, clientErr := handshake(t, in, out)
	if serverErr != nil || clientErr != nil {
		t.Fatal(serverErr, clientErr)
	}
	open := conn.ConnectionState()
	if err := server.Update(with("P-256,P-384")); err != nil || server.Recheck(&open, Incoming, "") != nil {
		t.Fatal(err, server.Recheck(&open, Incoming, ""))
	}
	if err := server.Update(with("P-384")); err != nil {
		t.Fatal(err)
	}
	for _, incoming := range []bool{true, false} {
		if err := server.Recheck(&open, Direction(incoming), "dc1"); err == nil || err.Error() != "the connection uses the key exchange P-256, but tls_ecdh_curves is now P-384" {
			t.Errorf("an open connection: %v", err)
		}
	}
	for _, out.MaxVersion = range []uint16{tls.VersionTLS13, tls.VersionTLS12} {
		_, _, serverErr, clientErr = handshake(t, in, out)
		if serverErr == nil || clientErr == nil {
			t.Fatal(serverErr, clientErr)
		}
		for _, d := range []Diagnosis{server.Diagnose(serverErr, Incoming), client.Diagnose(clientErr, Outgoing)} {
			if d.Kind != KindVersion || !strings.Contains(d.Fix, "tls_ecdh_curves") {
				t.Errorf("%s: %s", tls.VersionName(out.MaxVersion), d)
			}
		}
	}
}

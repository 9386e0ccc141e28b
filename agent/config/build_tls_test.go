package config

import (
	"crypto/tls"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lictor/tlsutil"
)

func TestCurves(t *testing.T) {
	both := []tls.CurveID{tls.X25519MLKEM768, tls.CurveP256}
	for text, want := range map[string]struct{ rpc, https []tls.CurveID }{
		`tls { defaults { tls_ecdh_curves = "X25519MLKEM768, P-256" } }`:                                                           {both, both},
		`tls { defaults { tls_ecdh_curves = "X25519MLKEM768,P-256" } https { tls_ecdh_curves = "" } }`:                             {both, nil},
		`tls { defaults { tls_ecdh_curves = "P-521" } internal_rpc { tls_ecdh_curves = "X25519" } }`:                               {[]tls.CurveID{tls.X25519}, []tls.CurveID{tls.CurveP521}},
		`tls { defaults { tls_ecdh_curves = "P-256,X25519MLKEM768" } https { tls_ecdh_curves = "" tls_min_version = "TLSv1_1" } }`: {both, nil},
		`tls { grpc { tls_ecdh_curves = "P-256" } }`:                                                                               {},
	} {
		c, err := loadText(t, "a.hcl", text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
		} else if tc := c.TLSUtil(); !slices.Equal(tc.InternalRPC.Curves, want.rpc) || !slices.Equal(tc.HTTPS.Curves, want.https) {
			t.Errorf("%s: RPC %v, HTTPS %v", text, tc.InternalRPC.Curves, tc.HTTPS.Curves)
		}
	}
	for text, want := range map[string]string{
		`tls { defaults { tls_ecdh_curves = "X25519MLKEM786,X25519" } }`:                              `a.hcl:1: key "tls.defaults.tls_ecdh_curves" contains the unknown curve "X25519MLKEM786"`,
		`tls { https { tls_ecdh_curves = ["P-256"] } }`:                                               `key "tls.https.tls_ecdh_curves" must be a string`,
		`tls_min_version = "tls11" tls { https { tls_ecdh_curves = "P-256" } }`:                       `key "tls.https.tls_ecdh_curves" cannot be combined with tls_min_version = TLSv1_1`,
		`tls { defaults { tls_ecdh_curves = "P-256" } internal_rpc { require_post_quantum = true } }`: `key "tls.defaults.tls_ecdh_curves" contains no post-quantum key exchange, but require_post_quantum is true`,
	} {
		if _, err := loadText(t, "a.hcl", text); err == nil || strings.Count(err.Error(), want) != 1 {
			t.Errorf("%s: %v, want %q once", text, err, want)
		}
	}
}

func TestThresholds(t *testing.T) {
	for text, want := range map[string]tlsutil.Thresholds{
		``: tlsutil.DefaultThresholds(),
		`warning_threshold_days = 45 critical_threshold_days = 0 cache_duration = "1m" exclude_auto_renewable = true`: {InfoDays: 90, WarningDays: 45},
		`info_threshold_days = 60 critical_threshold_days = -1`:                                                       {InfoDays: 60, WarningDays: 30, CriticalDays: 7},
		`enabled = false warning_threshold_days = 45`:                                                                 {},
	} {
		c, err := loadText(t, "a.hcl", "telemetry { certificate { "+text+" } }")
		if err != nil {
			t.Fatal(err)
		}
		if got := *c.TLSUtil().Thresholds; got != want || len(c.Warnings) > 0 || (len(c.Faults) > 0) != strings.Contains(text, "-1") {
			t.Errorf("%s: %+v, warnings %q, faults %q", text, got, c.Warnings, c.Faults)
		}
	}
}

func TestChecksThatFindNoCertificate(t *testing.T) {
	const ca, cert = `ca_file = "ca.pem" `, `cert_file = "cert.pem" key_file = "key.pem" `
	for stanzas, want := range map[string]string{
		"":                           "finds no CA and no certificate:",
		"https { " + ca + cert + "}": "finds no CA and no certificate:",
		"defaults { " + ca + "} https { " + cert + "}": "finds no certificate:",
		"defaults { " + cert + "} https { " + ca + "}": "finds no CA:",
		"defaults { " + ca + "}":                       "",
		"defaults { " + ca + cert + "}":                "",
	} {
		c, err := loadText(t, "a.hcl", "enable_agent_tls_for_checks = true\ntls { "+stanzas+" }")
		if err != nil {
			t.Fatalf("%s: %v", stanzas, err)
		}
		got := strings.Join(c.Warnings, "\n")
		if strings.Contains(got, "enable_agent_tls_for_checks") != (want != "") || !strings.Contains(got, want) {
			t.Errorf("%s: the warnings are %q, want %q", stanzas, got, want)
		}
	}
}

// A client agent runs without auto_encrypt.allow_tls, which is for servers. The key must not hide what is wrong with auto_encrypt.tls.
func TestAllowTLSChangesNothingOnAClient(t *testing.T) {
	const joins = `retry_join = ["s1"] `
	for name, row := range map[string]struct{ settings, wantError string }{
		"complete":           {joins + `ca_file = "ca.pem"`, ""},
		"with a certificate": {joins + `ca_file = "ca.pem" cert_file = "cert.pem" key_file = "key.pem"`, ""},
		"without a CA":       {joins, `needs "ca_file"`},
		"without servers":    {`ca_file = "ca.pem"`, `needs "retry_join"`},
		"with auto_config": {
			`ca_file = "ca.pem" verify_outgoing = true auto_config { enabled = true intro_token = "t" server_addresses = ["s1"] }`,
			"cannot be used together",
		},
	} {
		t.Run(name, func(t *testing.T) {
			without, errWithout := loadText(t, "a.hcl", row.settings+` auto_encrypt { tls = true }`)
			with, errWith := loadText(t, "a.hcl", row.settings+` auto_encrypt { tls = true allow_tls = true }`)
			if row.wantError != "" {
				for _, err := range []error{errWithout, errWith} {
					if err == nil || !strings.Contains(err.Error(), row.wantError) {
						t.Errorf("the error is %v, want %q", err, row.wantError)
					}
				}
				return
			}
			if err := errors.Join(errWithout, errWith); err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(with.AutoEncrypt, without.AutoEncrypt) {
				t.Errorf("the settings are %+v, want %+v", with.AutoEncrypt, without.AutoEncrypt)
			}
			if !slices.ContainsFunc(with.Faults, func(f string) bool { return strings.Contains(f, "is for servers only") }) {
				t.Errorf("the faults %q do not name allow_tls", with.Faults)
			}
		})
	}
}

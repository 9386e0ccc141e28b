package config

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
)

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

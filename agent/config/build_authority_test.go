package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/tlsutil"
)

func TestCAConfig(t *testing.T) {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	other, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	own := CAOptions{Cert: ca.Cert, Key: ca.Key}
	connect := func(format string, args ...any) string {
		return "connect { ca_config { " + fmt.Sprintf(format, args...) + " } }\n"
	}
	for name, row := range map[string]struct {
		text, more string // two sources
		want       CAOptions
		ttl        time.Duration // LeafCertTTL
		says       string
	}{
		"a CA":              {text: connect("root_cert = %q private_key = %q", ca.Cert, ca.Key), want: own},
		"as in the API":     {text: connect("RootCert = %q PrivateKey = %q", ca.Cert, ca.Key), want: own},
		"in two files":      {text: connect("root_cert = %q", ca.Cert), more: connect("private_key = %q", ca.Key), want: own},
		"only a key":        {text: connect("private_key = %q", ca.Key), want: CAOptions{Key: ca.Key}},
		"empty values":      {text: connect(`root_cert = "" private_key = "" leaf_cert_ttl = ""`)},
		"the provider":      {text: `connect { ca_provider = "consul" }`},
		"leaf_cert_ttl":     {text: connect(`leaf_cert_ttl = "8760h"`), ttl: 8760 * time.Hour},
		"LeafCertTTL":       {text: connect(`LeafCertTTL = "2h"`), ttl: 2 * time.Hour},
		"root_cert_ttl":     {text: connect(`root_cert_ttl = "48h"`), want: CAOptions{Lifetime: 48 * time.Hour}},
		"RSA":               {text: connect(`private_key_type = "rsa" private_key_bits = 4096`), want: CAOptions{KeyType: "rsa", KeyBits: 4096}},
		"bits in quotes":    {text: connect(`private_key_bits = "384"`), want: CAOptions{KeyBits: 384}},
		"a weak key":        {text: connect(`private_key_type = "rsa" private_key_bits = 512`), says: "not 512"},
		"a short life":      {text: connect(`leaf_cert_ttl = "1m"`), says: "must be a duration of 1h or more"},
		"without an effect": {text: connect(`csr_max_per_second = 5`), says: `"connect.ca_config.csr_max_per_second" has no effect`},
		"no key":            {text: connect("root_cert = %q", ca.Cert), want: CAOptions{Cert: ca.Cert}, says: "needs \"connect.ca_config.private_key\""},
		"the name of a file": {
			text: connect(`private_key = "/etc/key.pem"`), want: CAOptions{Key: []byte("/etc/key.pem")}, says: "not a file name",
		},
		"the key of another CA": {
			text: connect("root_cert = %q private_key = %q", other.Cert, ca.Key), want: CAOptions{Cert: other.Cert, Key: ca.Key},
			says: "does not match the certificate",
		},
		"Vault": {
			text: `connect { ca_provider = "vault" ca_config { leaf_cert_ttl = "2h" } }`, ttl: 2 * time.Hour, says: `not from "vault"`,
		},
	} {
		c, err := loadText(t, "a.hcl", "server = true\n"+row.text, "-hcl", row.more)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if a := c.Server.Authority; !reflect.DeepEqual(a.CAOptions(), row.want) || a.LeafCertTTL != row.ttl {
			t.Errorf("%s: %+v", name, a)
		}
		said := strings.Join(slices.Concat(c.Faults, c.Warnings), "\n")
		if !strings.Contains(said, row.says) || (said == "") != (row.says == "") {
			t.Errorf("%s: %q, want %q", name, said, row.says)
		}
		shown, _ := json.Marshal(c.DebugMap())
		if secret := strings.Split(string(ca.Key), "\n")[1]; strings.Contains(fmt.Sprintf("%s %s %+v", said, shown, c.Server.Authority.Own), secret) {
			t.Errorf("%s: the private key is shown", name)
		}
	}
}

// HTTPS is open on every agent that gets its certificate from the servers.
func TestHTTPSWithACertificateFromTheServers(t *testing.T) {
	for text, open := range map[string]bool{
		`auto_encrypt { tls = true }`:                      true,
		`auto_config { enabled = true intro_token = "t" }`: true,
		`join_token_file = "token"`:                        true,
		`auto_encrypt { tls = false }`:                     false,
		`auto_encrypt { tls = true } tls { internal_rpc { cert_file = "a" key_file = "b" } }`: false,
	} {
		c, err := loadText(t, "a.hcl", `ca_file = "ca.pem" retry_join = ["10.0.0.1"] ports { http = -1 https = 8501 } `+text)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		warned := strings.Contains(strings.Join(c.Warnings, "\n"), "HTTPS is off")
		if (len(c.Listeners.HTTPS) > 0) != open || warned == open {
			t.Errorf("%s: listens on %v, and warns %q", text, c.Listeners.HTTPS, c.Warnings)
		}
	}
}

// A reload says that a change in connect.ca_config needs a restart.
func TestChangedCAConfigNeedsARestart(t *testing.T) {
	var both []*Config
	for _, ttl := range []string{"2h", "3h"} {
		c, err := loadText(t, "a.hcl", fmt.Sprintf("server = true\nconnect { ca_config { leaf_cert_ttl = %q } }", ttl))
		if err != nil {
			t.Fatal(err)
		}
		both = append(both, c)
	}
	if _, restart := Diff(both[0], both[1]); !slices.Contains(restart, "connect.ca_config") {
		t.Errorf("a restart is needed for %q", restart)
	}
}

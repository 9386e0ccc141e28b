package config

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
)

// parseInterfaceAddr reads an address, which "@lo" or "@down" may follow.
func parseInterfaceAddr(text string) interfaceAddr {
	addr, kind, _ := strings.Cut(text, "@")
	flags := map[string]net.Flags{"": net.FlagUp, "lo": net.FlagUp | net.FlagLoopback, "down": 0}
	return interfaceAddr{netip.MustParseAddr(addr), flags[kind]}
}

func TestWhichInterfacesAndRangesAreAdvertised(t *testing.T) {
	for _, tt := range []struct{ bind, machine, want string }{ // want is "" for an error
		{"0.0.0.0", "10.0.0.1@lo 10.0.0.2@down 10.0.0.3", "10.0.0.3"},
		{"0.0.0.0", "10.0.0.1@lo 10.0.0.2@down", ""},
		{"0.0.0.0", "10.0.0.1@lo", ""},
		{"0.0.0.0", "127.0.0.1@lo 169.254.1.1@lo fe80::1", "127.0.0.1"},
		{"0.0.0.0", "127.0.0.1@lo 3fff::1", ""},
		{"0.0.0.0", "10.0.0.1@lo 203.0.113.1", ""},
		{"0.0.0.0", "10.0.0.1 10.0.0.1", "10.0.0.1"},
		{"0.0.0.0", "10.0.0.1 100.64.0.1", ""},
		{"0.0.0.0", "169.254.1.1 192.0.2.1 10.0.0.1", "10.0.0.1"},
		{"0.0.0.0", "192.0.2.1 203.0.113.1", "192.0.2.1"},
		{"::", "3fff::1@lo 3fff::2@down 3fff::3 2001:db8::1 fd00::1 fe80::1 10.0.0.1", "3fff::3"},
		{"::", "3fff::2@down fe80::1", ""},
		{"::", "fe80::1 127.0.0.1@lo", "::1"},
		{"::", "fe80::1 10.0.0.1", ""},
		{"10.0.0.1", "10.0.0.1@lo 10.0.0.2", "10.0.0.1"},
	} {
		got := ""
		c, err := loadArgs(t, testEnv(strings.Fields(tt.machine)...), "-data-dir", t.TempDir(), "-bind", tt.bind)
		if err == nil {
			got = c.Network.AdvertiseLAN.String()
		}
		if got != tt.want {
			t.Errorf("%+v: %q, %v", tt, got, err)
		}
	}
}

func TestWildcardCoversOtherAddresses(t *testing.T) {
	for addrs, want := range map[string]string{
		"0.0.0.0 ::":                 "0.0.0.0",
		"[::] 0.0.0.0":               "0.0.0.0",
		"127.0.0.1 0.0.0.0 ::1":      "0.0.0.0",
		"10.1.2.3 ::":                "[::]",
		"127.0.0.1 ::ffff:127.0.0.1": "127.0.0.1",
	} {
		c, err := loadText(t, "a.hcl", fmt.Sprintf(`client_addr = %q
			addresses { rpc = "%[1]s unix:///s" }
			ports { https = 8501 }
			rpc_auth_key = "a long and secret key"
			tls { https { cert_file = "c", key_file = "k" } }`, addrs))
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(c.Listeners.HTTP, c.Listeners.HTTPS, c.Listeners.DNS, c.Listeners.RPC)
		if got != strings.ReplaceAll("[A:8500] [A:8501] [A:8600] [unix:///s A:8400]", "A", want) {
			t.Errorf("%s: %s", addrs, got)
		}
	}
}

package cli

import (
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestOnlyPrivateAddressesGetTheKeyOfTheCA(t *testing.T) {
	for addr, want := range map[string]bool{
		"127.0.0.1:8500": true, "http://[::1]:8500": true, "localhost:8500": true, "unix:///run/lictor.sock": true, "https://server-1:8501": true,
		"10.0.0.1:8500": false, "http://10.0.0.1": false, "server-1:8500": false, "localhost.example:8500": false,
	} {
		c, err := DialHTTP(t.Context(), &HTTPTarget{Addr: addr})
		if err != nil {
			t.Fatal(err)
		}
		if got := c.IsPrivate(); got != want {
			t.Errorf("%s: %t, want %t", addr, got, want)
		}
	}
	c, err := DialHTTP(t.Context(), &HTTPTarget{Addr: "https://server-1:8501", TLS: api.TLSConfig{InsecureSkipVerify: true}})
	if err != nil || c.IsPrivate() {
		t.Errorf("an HTTPS address whose certificate is not verified is private, %v", err)
	}
}

func TestHostOfRPC(t *testing.T) {
	for addr, want := range map[string]string{
		"unix:///run/rpc.sock": "127.0.0.1",
		"unix://rpc.sock":      "127.0.0.1",
		"unix:///run/a:b":      "127.0.0.1",
		"127.0.0.2:8400":       "127.0.0.2",
		"tcp://node:8400":      "node",
		"[::1]:8400":           "::1",
		"unix:8400":            "unix",
	} {
		if got := hostOfRPC(addr); got != want {
			t.Errorf("%s: got %q, want %q", addr, got, want)
		}
	}
}

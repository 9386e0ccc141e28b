package config

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A reload applies some keys and keeps the old values of the others. It also keeps the
// address that a template returned at the start.
func TestReloaded(t *testing.T) {
	dir := t.TempDir()
	read := func(text string) *Config {
		t.Helper()
		c, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	old := read(`{"log_level":"info","retry_max":3,"bind_addr":"127.0.0.1"}`)
	next := read(`{"log_level":"warn","bind_addr":"127.0.0.2","retry_join":["a"],"ports":{"http":-1,"https":8501,"server":9300},
		"cert_file":"c","key_file":"k","encrypt":"cg8StVXbQJ0gPvMd9o7yrg==","encrypt_verify_incoming":false}`)
	c, changed, restart, err := Reloaded(old, next)
	if err != nil {
		t.Fatal(err)
	}
	if want := []string{"encrypt", "encrypt_verify_incoming", "log_level", "ports.http", "ports.https", "tls.defaults.cert_file", "tls.defaults.key_file"}; !slices.Equal(changed, want) {
		t.Errorf("changed %q, want %q", changed, want)
	}
	if want := []string{"bind_addr", "ports.server", "retry_join", "retry_max"}; !slices.Equal(restart, want) {
		t.Errorf("restart %q, want %q", restart, want)
	}
	switch {
	case c.Ports.Server != 8300, c.Join.RetryMaxLAN != 3, len(c.Join.RetryLAN) != 0, c.Network.Bind != netip.MustParseAddr("127.0.0.1"):
		t.Errorf("a key that needs a restart was taken over: %+v %+v %s", c.Ports, c.Join, c.Network.Bind)
	case c.Log.Level != "WARN", c.Ports.HTTP != -1, c.Gossip.VerifyIncoming, c.Gossip.Encrypt.Empty(), len(c.Listeners.HTTP) != 0,
		!slices.Equal(c.Listeners.HTTPS, []string{"127.0.0.1:8501"}), c.TLS.HTTPS.CertFile != "c":
		t.Errorf("a key that a reload applies was not: %+v", c)
	}
	// A key that needs a restart is reported again at the next reload.
	if changed, waits := Diff(c, next); len(changed) > 0 || !slices.Equal(waits, restart) {
		t.Errorf("after it: %q %q", changed, waits)
	}

	t.Run("what is only written in another way has not changed", func(t *testing.T) {
		// The agent starts, and lictor secure makes it a member. The file of the membership has what the agent uses.
		own := t.TempDir()
		load := func(text string) *Config {
			c, err := loadArgs(t, testEnv(), "-data-dir", own, "-config-file", write(t, "a.json", text))
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		was := load(`{"datacenter":"DC1","log_level":"info","retry_max":-1,"gossip_lan":{"probe_interval":"1s"},"limits":{"rpc_rate":-1},"check_update_interval":"60s","acl":{"tokens":{"agent":"a"}}}`)
		if err := os.Mkdir(filepath.Join(own, "authority"), 0o700); err != nil {
			t.Fatal(err)
		}
		member := `{"datacenter":"dc1","domain":"consul","retry_join":["10.0.0.1"],"cluster_step":"strict","tls":{"defaults":{"ca_file":"a","cert_file":"b","key_file":"b"}}}`
		if err := os.WriteFile(MembershipFile(own), []byte(member), 0o600); err != nil {
			t.Fatal(err)
		}
		is := load(`{"datacenter":"dc1","log_level":"INFO","retry_max":0,"gossip_lan":{"probe_interval":"1000ms"},"limits":{"rpc_rate":0},"check_update_interval":"1m","primary_datacenter":"dc1","leave_on_terminate":true,"acl":{"tokens":{"agent":"a"}}}`)
		if _, changed, restart, err := Reloaded(was, is); err != nil || len(restart) > 0 || !slices.Equal(changed, []string{"tls.defaults.ca_file", "tls.defaults.cert_file", "tls.defaults.key_file"}) {
			t.Errorf("changed %q, needs a restart %q, %v", changed, restart, err)
		}
		// Ansible removes the token when the agent has joined.
		if _, _, restart, err := Reloaded(load(`{"join_token_file":"t"}`), load(`{}`)); err != nil || len(restart) > 0 {
			t.Errorf("a member without its join token needs a restart %q, %v", restart, err)
		}
	})
	t.Run("client_addr moves neither DNS nor the local RPC", func(t *testing.T) {
		moved := read(`{"client_addr":"127.0.0.9","log_level":"info","retry_max":3,"bind_addr":"127.0.0.1"}`)
		was := old
		for range 2 { // what waits still waits at the next reload
			c, changed, restart, err := Reloaded(was, moved)
			if err != nil {
				t.Fatal(err)
			}
			if want := []string{"client_addr, for DNS", "client_addr, for the local RPC"}; !slices.Equal(restart, want) {
				t.Errorf("restart %q, want %q", restart, want)
			}
			if was == old && !slices.Equal(changed, []string{"client_addr"}) {
				t.Errorf("changed %q", changed)
			}
			if !slices.Equal(c.Listeners.HTTP, []string{"127.0.0.9:8500"}) || !slices.Equal(c.Listeners.RPC, old.Listeners.RPC) || !slices.Equal(c.Listeners.DNS, old.Listeners.DNS) {
				t.Errorf("%+v", c.Listeners)
			}
			was = c
		}
	})
	t.Run("another address of the machine is not announced", func(t *testing.T) {
		load := func(addr string) *Config {
			e := testEnv(addr)
			c, err := loadArgs(t, e, "-data-dir", dir)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
		was := load("10.0.0.1")
		c, _, _, err := Reloaded(was, load("10.0.0.2"))
		if err != nil || c.Network.AdvertiseLAN != was.Network.AdvertiseLAN {
			t.Errorf("%s, want %s, %v", c.Network.AdvertiseLAN, was.Network.AdvertiseLAN, err)
		}
	})
	t.Run("a mixture that does not go together is refused", func(t *testing.T) {
		// The new HTTPS port is still used by DNS, which moves only after a restart.
		_, _, _, err := Reloaded(old, read(`{"ports":{"dns":9600,"https":8600},"cert_file":"c","key_file":"k","bind_addr":"127.0.0.1"}`))
		if err == nil || !strings.Contains(err.Error(), "ports.dns") || !strings.Contains(err.Error(), "restart") {
			t.Error(err)
		}
	})
}

// A reload reports each key that takes a list of addresses if, and only if, the addresses have changed.
func TestReloadedAddressLists(t *testing.T) {
	const a, b, c = "127.0.0.2", "127.0.0.3", "::1"
	dir := t.TempDir()
	for _, k := range []struct {
		key, format  string
		needsRestart bool
	}{
		{"client_addr", `"client_addr":%q`, false},
		{"addresses.http", `"addresses":{"http":%q}`, false},
		{"addresses.https", `"addresses":{"https":%q}`, false},
		{"addresses.dns", `"addresses":{"dns":%q}`, true},
		{"addresses.rpc", `"addresses":{"rpc":%q}`, true},
	} {
		for _, tc := range []struct {
			name      string
			old, next []string
			differs   bool
		}{
			{"first removed", []string{a, b}, []string{b}, true},
			{"last removed", []string{a, b}, []string{a}, true},
			{"only the last of three kept", []string{a, b, c}, []string{c}, true},
			{"first added", []string{b}, []string{a, b}, true},
			{"first replaced", []string{a, b}, []string{c, b}, true},
			{"one repeated", []string{a, b}, []string{a, b, a}, false},
		} {
			t.Run(k.key+"/"+tc.name, func(t *testing.T) {
				load := func(addrs []string) *Config {
					text := `{"ports":{"https":8501},"cert_file":"c","key_file":"k",` + fmt.Sprintf(k.format, strings.Join(addrs, " ")) + "}"
					cfg, err := loadArgs(t, testEnv(), "-data-dir", dir, "-config-file", write(t, "a.json", text))
					if err != nil {
						t.Fatal(err)
					}
					return cfg
				}
				_, changed, restart, err := Reloaded(load(tc.old), load(tc.next))
				if err != nil {
					t.Fatal(err)
				}
				reported := changed
				if k.needsRestart {
					reported = restart
				}
				if slices.Contains(reported, k.key) != tc.differs {
					t.Errorf("from %q to %q: changed %q, needs a restart %q", tc.old, tc.next, changed, restart)
				}
			})
		}
	}
}

package agent

import (
	"crypto/fips140"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/agent/config"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// reloadSample has a value with which a key protects something. The keys of needs are paths.
type reloadSample struct {
	value any
	needs keys
	// holds reports whether the agent protects as much without the key. If it is nil, the reload must be refused.
	holds func(n *node) bool
}

// isOrdinaryToRemove reports whether operators remove the key on purpose, and open nothing by that.
func isOrdinaryToRemove(key string) bool {
	return strings.HasPrefix(key, "limits.") || strings.HasPrefix(key, "cache.") || strings.HasSuffix(key, "tls_cipher_suites")
}

func reloadSamples(t *testing.T, n *node) map[string]reloadSample {
	files := n.issue(t)
	ownCA, bothCAs := caFolder(t, files), caFolder(t, files, newFiles(t, false).issue(t))
	var (
		https     = keys{"ports.https": 8501}
		secure    = joinKeys(https, files)
		encrypted = keys{"encrypt": testKey}
		limited   = keys{"limits.request_limits.mode": "enforcing"}
		bucket    = keys{"backup.s3.bucket": "b", "backup.s3.endpoint": "http://" + n.ip + ":9000"}
		strict    = func(n *node) bool { return n.lan.Posture() == tlsutil.Strict }
	)
	samples := map[string]reloadSample{
		"client_addr": {value: n.ip, needs: keys{"ports.http": -1}, holds: func(n *node) bool {
			return n.cfg.Load().Network.Client[0].IsLoopback()
		}},
		"ports.http":              {value: -1},
		"addresses.http":          {value: "unix://" + n.path("api.sock")},
		"addresses.https":         {value: "unix://" + n.path("api.sock"), needs: secure},
		"encrypt":                 {value: testKey, holds: strict},
		"encrypt_verify_incoming": {value: true, needs: encrypted, holds: strict},
		"encrypt_verify_outgoing": {value: true, needs: encrypted, holds: strict},
		"encrypt_rotate_interval": {value: "720h"},
		"discard_check_output":    {value: true},
		"acl.tokens.dns":          {value: "secret"},

		"limits.http_max_conns_per_client": {value: 9},
		"limits.rpc_max_conns_per_client":  {value: 9},
		"limits.rpc_rate":                  {value: 900},
		"limits.rpc_max_burst":             {value: 900, needs: keys{"limits.rpc_rate": 900}},
		"limits.request_limits.mode":       {value: "enforcing"},
		"limits.request_limits.read_rate":  {value: 900, needs: limited},
		"limits.request_limits.write_rate": {value: 900, needs: limited},
		"cache.entry_fetch_rate":           {value: 9},
		"cache.entry_fetch_max_burst":      {value: 1, needs: keys{"cache.entry_fetch_rate": 9}},

		"backup.encrypt_to": {
			value: []string{"age15749uly4rkcmkp56q0fkjmvj6chhf4lnf38tu89fyxwdhwgyn9zs59tm0l"}, needs: keys{"backup.path": n.path("backups")}},
		"backup.s3.endpoint": {value: "http://" + n.ip + ":9000", needs: keys{"backup.s3.bucket": "b"}},

		"backup.s3.server_side_encryption": {value: "aws:kms", needs: bucket},
		"backup.s3.kms_key_id":             {value: "alias/backups", needs: bucket},

		"tls.internal_rpc.require_post_quantum": {value: true, needs: joinKeys(secure, keys{"verify_incoming": true, "verify_outgoing": true})},
	}
	for _, stanza := range []string{"tls.defaults.", "tls.internal_rpc.", "tls.https."} {
		pair := keys{stanza + "cert_file": files["cert_file"], stanza + "key_file": files["key_file"]}
		withCA := joinKeys(pair, https)
		if stanza != "tls.defaults." {
			withCA = joinKeys(https, keys{
				"cert_file": files["cert_file"], "key_file": files["key_file"], "ca_path": bothCAs, "verify_incoming": true})
		}
		for key, sample := range map[string]reloadSample{
			"ca_file":                {value: files["ca_file"], needs: withCA},
			"ca_path":                {value: ownCA, needs: withCA},
			"cert_file":              {value: files["cert_file"], needs: pair},
			"key_file":               {value: files["key_file"], needs: pair},
			"tls_min_version":        {value: "TLSv1_3", needs: secure},
			"tls_cipher_suites":      {value: "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", needs: secure},
			"tls_ecdh_curves":        {value: "X25519MLKEM768", needs: secure},
			"verify_incoming":        {value: true, needs: secure},
			"verify_outgoing":        {value: true, needs: secure},
			"verify_server_hostname": {value: true, needs: secure},
		} {
			samples[stanza+key] = sample
		}
	}
	return samples
}

// TestReloadWithoutAProtection forgets each protecting key that a reload applies. The agent must refuse the reload, or
// protect as much as before, unless the key is ordinary to remove.
func TestReloadWithoutAProtection(t *testing.T) {
	t.Parallel()
	if fips140.Enabled() {
		t.Skip("some of the settings are not approved in FIPS 140-3 mode; make test-long runs it")
	}
	// The server never leads, so it makes no backups. It opens nothing on 127.0.0.1 without client_addr.
	n := newFiles(t, true)
	n.base = keys{"node_name": "n", "server": true, "bind_addr": n.ip, "data_dir": n.path("data")}
	always := keys{"client_addr": n.ip, "ports.dns": -1, "ports.rpc": -1}
	n.put(nested(always))
	n.build(func() (*config.Config, error) { return config.LoadPaths([]string{n.path("agent.json")}, "") })
	n.start()
	samples := reloadSamples(t, n)
	for _, key := range config.ReloadableProtections() {
		if key == "tls.https.verify_outgoing" || key == "tls.https.verify_server_hostname" {
			continue // the agent only serves HTTPS
		}
		sample, ok := samples[key]
		if !ok {
			t.Errorf("add a sample of %s to reloadSamples", key)
			continue
		}
		settings := joinKeys(always, sample.needs, keys{key: sample.value})
		n.put(nested(settings))
		if _, err := n.Reload(t.Context(), wire.ReloadRequest{AllowLowerSecurity: true}); err != nil {
			t.Errorf("the sample of %s: %v", key, err)
			continue
		}
		delete(settings, key)
		n.put(nested(settings))
		_, err := n.Reload(t.Context(), wire.ReloadRequest{})
		switch lacksPartner := strings.HasSuffix(key, "cert_file") || strings.HasSuffix(key, "key_file"); {
		case isOrdinaryToRemove(key):
			if err != nil {
				t.Errorf("without %s: %v", key, err)
			}
		case sample.holds != nil:
			if err != nil || !sample.holds(n) {
				t.Errorf("without %s, the agent must go on and protect as much: %v", key, err)
			}
		case err == nil:
			t.Errorf("the agent has accepted a reload without %s", key)
		case !lacksPartner && !strings.Contains(err.Error(), "would lower security"):
			t.Errorf("without %s: %v", key, err)
		}
	}
	n.put(nested(joinKeys(always, keys{"backup.path": n.path("backups")})))
	if _, err := n.Reload(t.Context(), wire.ReloadRequest{AllowLowerSecurity: true}); err != nil {
		t.Fatal(err)
	}
	n.put(nested(always))
	if _, err := n.Reload(t.Context(), wire.ReloadRequest{}); err == nil || !strings.Contains(err.Error(), "backup is no longer set") {
		t.Errorf("without the backup block: %v", err)
	}
}

// caFolder returns a folder with the CAs of these results of node.issue.
func caFolder(t *testing.T, issued ...keys) string {
	dir := t.TempDir()
	for i, files := range issued {
		pem, err := os.ReadFile(files["ca_file"].(string))
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%d.pem", i)), pem, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func joinKeys(parts ...keys) keys {
	all := keys{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

// nested turns keys that are paths into objects.
func nested(paths keys) keys {
	top := keys{}
	for path, value := range paths {
		object, parts := top, strings.Split(path, ".")
		for _, part := range parts[:len(parts)-1] {
			if object[part] == nil {
				object[part] = keys{}
			}
			object = object[part].(keys)
		}
		object[parts[len(parts)-1]] = value
	}
	return top
}

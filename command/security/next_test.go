package security

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/httpapi/trust"
	"lictor/agent/members"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func TestCommandsSayWhatToSaveNext(t *testing.T) {
	t.Parallel()
	const copyKey, checkBackups, oldKey, save = "ca-key.pem", "snapshot list", "the old key", "snapshot save"
	const issued, encrypted = trust.CertificateIssued, members.BackupsEncryptedByServer
	for _, test := range []struct {
		args        string
		certificate string
		backups     members.BackupEncryption // of the second server; the first one encrypts
		says        string
	}{
		{"secure", issued, members.NoBackups, copyKey + save},
		{"secure", issued, encrypted, checkBackups + save},
		{"secure", trust.CertificateByHand, members.NoBackups, ""},
		{"secure -plan", issued, members.NoBackups, ""},
		{"secure -yes -json", issued, members.NoBackups, ""},
		{"authority rotate", issued, members.BackupsEncryptedByBucket, oldKey + copyKey + save},
		{"authority rotate -finish", issued, encrypted, oldKey + checkBackups + save},
		{"evict -yes server", issued, members.BackupsInPlaintext, oldKey + copyKey + save},
		{"evict -yes server", issued, encrypted, oldKey + checkBackups + save},
		{"evict -yes client", issued, members.NoBackups, save},
		{"evict -dry-run server", issued, members.NoBackups, ""},
	} {
		member := func(backups members.BackupEncryption) api.AgentMember {
			return api.AgentMember{Status: int(serf.StatusAlive), Tags: members.Tags{Role: members.RoleServer, Backups: backups}.Map()}
		}
		routes := http.NewServeMux()
		routes.Handle("/", &secureAgent{step: wire.SecureStrict, target: wire.SecureStrict})
		for path, answer := range map[string]any{
			"/v1/agent/members":         []api.AgentMember{member(encrypted), member(test.backups)},
			"/v1/authority":             trust.AuthorityStatus{Agents: []trust.AuthorityAgent{{Certificate: test.certificate}}},
			"/v1/operator/evict/server": trust.Eviction{Known: true, Server: true, GossipKey: &trust.KeyRotation{Done: true}},
			"/v1/operator/evict/client": trust.Eviction{Known: true, GossipKey: &trust.KeyRotation{Done: true}},
		} {
			routes.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(answer) })
		}
		agent := httptest.NewServer(routes)
		got := clitest.Run(t, nil, map[string]string{"LICTOR_HTTP_ADDR": agent.URL}, strings.Fields(test.args)...)
		agent.Close()
		says := ""
		for _, part := range []string{oldKey, copyKey, checkBackups, save} {
			if strings.Contains(got.ErrOut, part) {
				says += part
			}
		}
		if got.Status != 0 || says != test.says || strings.Contains(got.Out, "Next:") {
			t.Errorf("%+v: %+v", test, got)
		}
	}
}

// "authority create" creates a CA only in place of Consul's, which the agents must not come to trust.
func TestCommandsSayWhatProgramsNeed(t *testing.T) {
	t.Parallel()
	first, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	second, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	cross, err := tlsutil.CrossSign(first, second.Cert)
	if err != nil {
		t.Fatal(err)
	}
	keyFile := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(keyFile, slices.Concat(second.Cert, second.Key), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, chain := range [][]string{nil, {string(cross)}} {
		for _, args := range [][]string{
			{"secure"}, {"authority", "rotate"}, {"authority", "import", keyFile, keyFile}, {"evict", "-yes", "server"},
			{"authority", "create", "-out", filepath.Join(t.TempDir(), "new.pem")},
		} {
			var isRotated atomic.Bool
			routes := http.NewServeMux()
			routes.Handle("/", &secureAgent{step: wire.SecureStrict, target: wire.SecureStrict})
			routes.HandleFunc("/v1/authority/rotate", func(http.ResponseWriter, *http.Request) { isRotated.Store(true) })
			for path, answer := range map[string]any{
				"/v1/authority":             trust.AuthorityStatus{Agents: []trust.AuthorityAgent{{Certificate: trust.CertificateIssued}}, Exposed: true},
				"/v1/connect/ca/roots":      map[string]any{"Roots": []wire.CARoot{{RootCert: string(second.Cert), IntermediateCerts: chain, Active: true}}},
				"/v1/operator/evict/server": trust.Eviction{Known: true, Server: true, GossipKey: &trust.KeyRotation{Done: true}},
			} {
				routes.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(answer) })
			}
			agent := httptest.NewServer(routes)
			got := clitest.Run(t, nil, map[string]string{"LICTOR_HTTP_ADDR": agent.URL}, args...)
			agent.Close()
			want := cli.NewCAAdvice()
			if chain != nil {
				want = cli.CrossSignedCAAdvice()
			}
			if got.Status != 0 || !strings.Contains(got.ErrOut, want) {
				t.Errorf("%q: got %+v, want %q", args, got, want)
			}
			if slices.Contains(args, "create") && !isRotated.Load() {
				t.Error("authority create has written Consul's CA")
			}
		}
	}
}

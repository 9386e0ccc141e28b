package acl

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"lictor/command/clitest"
)

// After a reset, the new token is the only one that the operator has. The command lists the old tokens with it, wherever the secret is written.
func TestBootstrapResetUsesTheNewToken(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Consul-Index", "7")
		switch {
		case r.URL.Path == "/v1/acl/bootstrap":
			fmt.Fprint(w, smallToken)
		case r.Header.Get("X-Consul-Token") == secretID:
			fmt.Fprint(w, `[{"AccessorID": "old-token"}]`)
		default:
			http.Error(w, "ACL not found", http.StatusForbidden)
		}
	}))
	defer api.Close()
	vars := map[string]string{"LICTOR_HTTP_ADDR": api.URL, "LICTOR_RPC_ADDR": "127.0.0.1:1"}
	for _, output := range []string{"-format=pretty", "-format=json", "-token-sink-file=-", "-token-sink-file=" + filepath.Join(t.TempDir(), "token")} {
		got := clitest.Run(t, nil, vars, "acl", "bootstrap", "-reset", output)
		if got.Status != 0 || !strings.Contains(got.ErrOut, "old-token") {
			t.Errorf("%s: exit status %d: %s", output, got.Status, got.ErrOut)
		}
	}
}

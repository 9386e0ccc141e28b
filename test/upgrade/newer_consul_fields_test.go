package upgrade

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/test/harness"
)

// What Consul 1.22 to 2.1 added to services, tokens and auth methods passes through a client agent, the log and a snapshot.
func TestFieldsOfNewerReleases(t *testing.T) {
	t.Parallel()
	provider := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"issuer":"https://%[1]s","authorization_endpoint":"https://%[1]s/in","token_endpoint":"https://%[1]s/token","jwks_uri":"https://%[1]s/keys"}`, r.Host)
	}))
	t.Cleanup(provider.Close)

	const management, accessor = "7a1b2c3d-0000-4000-8000-000000000001", "acce5502-0000-4000-8000-000000000002"
	c := harness.NewChecked(t)
	c.Token(management)
	server, client := c.AddServer("server"), c.AddClient("client")
	access := harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny",
		"tokens": harness.Keys{"initial_management": management, "agent": management}}}
	harness.Configure(t, server, access, harness.Keys{"bootstrap": true})
	harness.Configure(t, client, access)
	harness.Must(t, c.StartAll())
	put := func(path string, body harness.Keys) {
		t.Helper()
		b, err := json.Marshal(body)
		harness.Must(t, err)
		harness.Await(t, path, func() error { _, err := client.Do(http.MethodPut, path, b); return err })
	}
	put("/v1/agent/service/register", harness.Keys{"Name": "web", "Ports": []harness.Keys{{"Name": "http", "Port": 80, "Default": true}},
		"AI": harness.Keys{"Role": "mcp-server", "MCPServer": harness.Keys{"Path": "/mcp"}}})
	put("/v1/acl/token", harness.Keys{"AccessorID": accessor, "Name": "first"})
	put("/v1/acl/token/"+accessor, harness.Keys{"Name": "deploy"})
	put("/v1/acl/auth-method", harness.Keys{"Name": "sso", "Type": "oidc", "TokenNameFormat": "sso-login", "Config": harness.Keys{
		"OIDCDiscoveryURL": provider.URL, "OIDCDiscoveryCACert": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: provider.Certificate().Raw})),
		"OIDCClientID": "id", "OIDCClientSecret": "secret", "AllowedRedirectURIs": []string{"https://ui.example.com/in"},
		"OIDCLogoutURL": "https://id.example.com/out", "OIDCPostLogoutRedirectURIs": []string{"https://ui.example.com/out"},
	}})

	const ports = `[{"Name":"http","Port":80,"Default":true}]`
	answered := func(when string) {
		t.Helper()
		for path, parts := range map[string][]string{
			"/v1/agent/service/web":         {`"Ports":` + ports, `"MCPServer":{"Path":"/mcp"}`},
			"/v1/catalog/service/web":       {`"ServicePort":80,"ServicePorts":` + ports},
			"/v1/health/service/web":        {`"Port":80,"Ports":` + ports, `"MCPServer":{"Path":"/mcp"}`},
			"/v1/health/service/web?cached": {`"Port":80,"Ports":` + ports, `"MCPServer":{"Path":"/mcp"}`},
			"/v1/acl/token/" + accessor:     {`"Name":"deploy"`},
			"/v1/acl/tokens":                {`"Name":"deploy"`},
			"/v1/acl/auth-methods":          {`"TokenNameFormat":"sso-login"`},
			"/v1/acl/auth-method/sso":       {`"TokenNameFormat":"sso-login"`, `"OIDCLogoutURL":"https://id.example.com/out"`, `"OIDCPostLogoutRedirectURIs":["https://ui.example.com/out"]`},
		} {
			harness.Await(t, path+" "+when, func() error {
				b, err := client.Get(path)
				for _, part := range parts {
					if err == nil && !strings.Contains(string(b), part) {
						return fmt.Errorf("%s is not in %s", part, b)
					}
				}
				return err
			})
		}
	}
	answered("at first")
	saved, err := client.Get("/v1/snapshot")
	harness.Must(t, err)
	harness.Must(t, server.Restart())
	answered("after a restart")
	for _, path := range []string{"/v1/acl/token/" + accessor, "/v1/acl/auth-method/sso"} {
		_, err = client.Do(http.MethodDelete, path, nil)
		harness.Must(t, err)
	}
	_, err = server.Do(http.MethodPut, "/v1/snapshot?acl", saved)
	harness.Must(t, err)
	answered("after a restore")
}

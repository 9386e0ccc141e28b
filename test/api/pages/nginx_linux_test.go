package pages

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"lictor/test/harness"
	"lictor/test/harness/expect"
	"lictor/test/harness/manual"
	"lictor/tlsutil"
)

// fromGuide returns the first block of code in a language from the guide's section about proxies.
func fromGuide(t *testing.T, language string) string {
	t.Helper()
	return manual.Block(t, "guides/web-pages.md", "Behind a proxy", language)
}

// findNginx returns the path of nginx, or skips the test.
func findNginx(t *testing.T) string {
	t.Helper()
	for _, name := range []string{"nginx", "/usr/sbin/nginx"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skip("there is no nginx on this machine: install the package nginx to test the guide's configuration for it")
	return ""
}

// startNginx runs the guide's configuration in front of an agent, and returns its host and port. more is added to the location.
func startNginx(t *testing.T, program string, a *harness.Agent, more string) string {
	t.Helper()
	reserved := harness.Listen(t, "127.0.0.1:0") // so that no other run of this test chooses the same port
	t.Cleanup(func() { reserved.Close() })
	dir, port := t.TempDir(), reserved.Addr().(*net.TCPAddr).Port
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	must(t, err)
	pair, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	must(t, err)

	server := strings.NewReplacer("listen 443", fmt.Sprintf("listen %s:%d", proxyAddress, port), "/etc/nginx", dir,
		"127.0.0.1:8500;", a.Addr(harness.HTTPPort)+";"+more).Replace(fromGuide(t, "nginx"))
	conf := `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
		http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
		` + server + "}"
	for name, content := range map[string][]byte{
		"nginx.conf": []byte(conf), "lictor.pem": pair.Cert, "lictor-key.pem": pair.Key, "lictor.htpasswd": []byte("visitor:{PLAIN}password\n"),
	} {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	cmd := exec.CommandContext(t.Context(), program, "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	cmd.Stderr = t.Output()
	must(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	return fmt.Sprintf("%s:%d", proxyName, port)
}

// The guide's configuration for nginx works in a browser: a password, a login, forms and live updates, below a path prefix.
func TestBehindNginx(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	program := findNginx(t)
	for name, setup := range map[string]struct {
		acls, logsIn bool
		location     string
	}{
		"no access control": {},
		"a login":           {acls: true, logsIn: true, location: "add_header Referrer-Policy no-referrer;"},
		"nginx has a token": {acls: true, location: "proxy_set_header X-Consul-Token " + rootToken + ";"},
	} {
		t.Run(name, func(t *testing.T) {
			c := cluster(t)
			settings := fromGuide(t, "hcl") + "bootstrap_expect = 1\n"
			if setup.acls {
				c.Token(rootToken)
				settings += fmt.Sprintf(`acl { enabled = true, default_policy = "deny", tokens { initial_management = %q, agent = %[1]q } }`, rootToken)
			}
			a := c.AddServer("server")
			must(t, a.Config(map[string][]byte{"agent.hcl": []byte(settings)}))
			must(t, c.StartAll())
			host := startNginx(t, program, a, setup.location)

			b := openAt(t, "https://"+host)
			b.path = "/cluster/"
			password := network.Headers{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte("visitor:password"))}
			_, err := chromedp.Call(b.ctx, network.SetExtraHTTPHeaders, network.SetExtraHTTPHeadersParams{Headers: password})
			must(t, err)
			if setup.logsIn {
				b.visit("access")
				b.reads("Log in")
				b.gone("not encrypted")
				b.fill(`input[name=token]`, rootToken)
				b.press(`main button`)
				b.reads("You are logged in")
			}

			const key = "a//b?c" // nginx must not normalize its address
			value := strings.Repeat("&", 512<<10)
			b.visit("keys")
			b.fill(`input[name=name]`, key)
			b.fill(`textarea`, value)
			b.press(`form[method=post] button`)
			b.reads("b?c", "bytes")
			if got, err := a.Get("/v1/kv/a/%2Fb%3Fc?raw"); err != nil || string(got) != value {
				t.Errorf("the key has %d bytes, want %d: %v", len(got), len(value), err)
			}

			b.click("Keys")
			for _, news := range []string{"marigold", "primrose"} { // the first may arrive before the page has asked for updates
				put(t, a, "/v1/kv/"+news, nil)
				b.reads(news)
			}
		})
	}
}

// nginx chooses a location by the cleaned path, and the agent chooses a route by the path as it was sent.
func TestNginxForwardsNoAPI(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	program, c := findNginx(t), cluster(t)
	a := c.AddServer("server")
	must(t, a.Config(map[string][]byte{"agent.hcl": []byte(fromGuide(t, "hcl") + "bootstrap_expect = 1\n")}))
	must(t, c.StartAll())
	host := strings.Replace(startNginx(t, program, a, ""), proxyName, proxyAddress, 1)
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	status := func(method, path string) int {
		req, err := http.NewRequestWithContext(t.Context(), method, "https://"+host+path, nil)
		must(t, err)
		req.SetBasicAuth("visitor", "password")
		resp, err := transport.RoundTrip(req)
		if err != nil {
			return 0
		}
		resp.Body.Close()
		return resp.StatusCode
	}
	expect.Eventually(t, "nginx serves the pages", func() bool { return status("GET", "/cluster/") == http.StatusOK })
	const byNginx, byAgent = http.StatusNotFound, http.StatusBadRequest
	for path, refusal := range map[string]int{
		"/v1/kv/../../cluster/": byNginx, "/v1/kv/%2e%2e/%2e%2e/cluster/": byNginx, "/v1/kv/..%2f..%2fcluster/": byNginx,
		"/cluster/../v1/kv/../../cluster/": byAgent,
	} {
		if got := status("PUT", path); got != refusal {
			t.Errorf("%s: status %d", path, got)
		}
	}
}

package issuer

import (
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// All requests for keys, for a login with OIDC and to Kubernetes use Transport. It follows no redirect to another address.
func TestRedirectsStayWithTheThirdParty(t *testing.T) {
	t.Parallel()
	unasked := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s got a request", r.Host) })
	plain, other := httptest.NewServer(unasked), httptest.NewTLSServer(unasked)
	defer plain.Close()
	defer other.Close()
	named := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, r.URL.Query().Get("to"), http.StatusTemporaryRedirect)
	}))
	defer named.Close()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: named.Certificate().Raw})
	transport, err := Transport("URL", named.URL, "CA", string(ca))
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Transport: transport}
	for _, to := range []string{other.URL, plain.URL, strings.Replace(named.URL, "https", "http", 1), "/?to=" + other.URL} {
		if _, err := client.Post(named.URL+"/?to="+to, "text/plain", strings.NewReader("secret")); !errors.Is(err, errRedirected) {
			t.Errorf("%s: %v", to, err)
		}
	}
}

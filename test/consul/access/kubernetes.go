package access

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
)

// Kubernetes starts a stand-in for the API of Kubernetes, the only provider of logins that Consul 1.7 has. It returns the Config
// of an auth method, and the credential of the service account web.
func Kubernetes(t *testing.T) (config Object, bearer string) {
	bearer = tokentest.Sign(t, jose.ES256, tokentest.NewKey(t), tokentest.Valid("web", nil))
	api := http.NewServeMux()
	answer := func(w http.ResponseWriter, o Object) {
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(o)
	}
	api.HandleFunc("POST /apis/authentication.k8s.io/v1/tokenreviews", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, Object{"kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1", "status": Object{
			"authenticated": true, "user": Object{"username": "system:serviceaccount:default:web", "uid": "1"},
		}})
	})
	api.HandleFunc("GET /api/v1/namespaces/default/serviceaccounts/web", func(w http.ResponseWriter, _ *http.Request) {
		answer(w, Object{"kind": "ServiceAccount", "apiVersion": "v1", "metadata": Object{"name": "web", "namespace": "default", "uid": "1"}})
	})
	server := httptest.NewTLSServer(api)
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return Object{"Host": server.URL, "CACert": string(ca), "ServiceAccountJWT": bearer}, bearer
}

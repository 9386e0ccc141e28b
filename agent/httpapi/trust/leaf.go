package trust

import (
	"net/http"
	"strconv"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/trust/leaf"
	"lictor/tlsutil"
)

// CALeaf answers with a certificate for a service, and its private key.
func (a *API) CALeaf(w http.ResponseWriter, r *handler.Request) error {
	service := r.Name()
	if !tlsutil.FitsInURI(service) {
		return handler.Errorf(http.StatusBadRequest, "Invalid service name %.80q: a certificate allows only letters, digits, dots, - and _", service)
	}
	index, wait, err := r.BlockingParams()
	if err != nil {
		return err
	}
	if err := r.Require(acl.Service, service, acl.Write); err != nil {
		return err
	}
	cert, err := a.Leaves.Get(r.Context(), leaf.Request{Service: service, Token: r.Token(), After: index, Wait: wait})
	if err != nil {
		return handler.RPCError(err)
	}
	w.Header().Set("X-Consul-Index", strconv.FormatUint(cert.ModifyIndex, 10))
	w.Header().Set("Cache-Control", "no-store") // the answer has a private key
	return r.WriteJSON(w, api.LeafCert{
		SerialNumber: cert.SerialNumber, CertPEM: cert.CertPEM, PrivateKeyPEM: cert.PrivateKey(),
		Service: cert.Service, ServiceURI: cert.ServiceURI, ValidAfter: cert.ValidAfter, ValidBefore: cert.ValidBefore,
		CreateIndex: cert.CreateIndex, ModifyIndex: cert.ModifyIndex,
	})
}

package httpapi

import (
	"cmp"
	"net/http"
	"strconv"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
)

// agentEncryption answers with this agent's encryption and its last failures with others.
func (a *API) agentEncryption(w http.ResponseWriter, r *request) error {
	return a.writeEncryption(w, r, wire.EncryptionRequest{}, true)
}

// operatorEncryption answers with the encryption of the agents in all datacenters, in one
// with ?dc, or in this agent's own with ?local-only.
func (a *API) operatorEncryption(w http.ResponseWriter, r *request) error {
	req := wire.EncryptionRequest{Datacenter: r.dc(), WriteRequest: r.withToken()}
	if v := r.q.get("local-only"); v != "" {
		local, err := strconv.ParseBool(v)
		if err != nil {
			return failure(http.StatusBadRequest, "Error parsing local-only: %.100s", err)
		}
		req.LocalOnly = local
	}
	return a.writeEncryption(w, r, req, false)
}

func (a *API) writeEncryption(w http.ResponseWriter, r *request, req wire.EncryptionRequest, self bool) error {
	status, err := a.cfg.Backend.Encryption(r.Context(), req, self)
	if err != nil {
		return rpcError(err)
	}
	var verified *proof.Outcome
	if !self { // it is about other agents, too
		verified = a.cfg.Proofs.Of(wire.Fold(cmp.Or(req.Datacenter, a.cfg.Data.Datacenter)))
	}
	a.writeJSON(w, r, struct {
		*wire.EncryptionStatus
		Verified *proof.Outcome `json:",omitempty"`
	}{status, verified})
	return nil
}

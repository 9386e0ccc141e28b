package httpapi

import (
	"encoding/json"
	"errors"
	"net/http"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
)

// verifyByServer lets a server of a datacenter test the members of its pools.
func (a *API) verifyByServer(w http.ResponseWriter, r *request, dc string) error {
	var reply wire.VerifyEncryptionReply
	err := a.write(r, wire.MethodOperatorVerifyEncryption, &wire.VerifyEncryptionRequest{Datacenter: dc, WriteRequest: r.withToken()}, &reply)
	if err != nil {
		return err
	}
	var report proof.Report
	if err := json.Unmarshal(reply.Report, &report); err != nil {
		return failure(http.StatusBadGateway, "datacenter %s has sent a report that cannot be read", dc)
	}
	a.cfg.Proofs.Keep(wire.Fold(dc), &report)
	a.writeJSON(w, r, &report)
	return nil
}

// encryptionVerify makes this agent probe what the ports of every member accept. It is a
// PUT request because it causes traffic, so callers that may not write may not use it.
// The status is 200 even if the cluster is not strict: the answer has the result.
func (a *API) encryptionVerify(w http.ResponseWriter, r *request) error {
	body := struct{ LANOnly bool }{r.q.flag("lan")}
	if r.ContentLength != 0 {
		if err := decodeBody(w, r, &body); err != nil {
			return err
		}
	}
	if dc := r.dc(); dc != "" && (dc != a.cfg.Data.Datacenter || !a.isServer()) {
		return a.verifyByServer(w, r, dc)
	}
	report, err := a.cfg.Backend.VerifyEncryption(r.Context(), body.LANOnly)
	if errors.Is(err, proof.ErrBusy) {
		return failure(http.StatusTooManyRequests, "%s", err)
	}
	if err != nil {
		return err
	}
	a.writeJSON(w, r, report)
	return nil
}

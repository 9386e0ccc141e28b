package trust

import (
	"cmp"
	"errors"
	"net/http"

	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes that show, test and change how the cluster encrypts. "lictor secure" moves a cluster through the
// steps plain, ready, sending and strict. The target is the step at which the cluster is to stop.

// AgentEncryption answers with this agent's encryption, and its latest failures with peers.
func (a *API) AgentEncryption(w http.ResponseWriter, r *handler.Request) error {
	return r.WriteJSON(w, a.Agent.OwnEncryption())
}

// Encryption answers with the encryption of the agents in all datacenters, in one
// with ?dc, or in this agent's own with ?local-only. It adds the latest result of "encryption verify".
func (a *API) Encryption(w http.ResponseWriter, r *handler.Request) error {
	localOnly, err := localOnlyParam(r)
	if err != nil {
		return err
	}
	req := wire.EncryptionRequest{Datacenter: r.DC(), LocalOnly: localOnly, WriteRequest: r.WithToken()}
	status, err := a.Agent.Encryption(r.Context(), req)
	if err != nil {
		return handler.RPCError(err)
	}
	return r.WriteJSON(w, struct {
		*wire.EncryptionStatus
		Verified *proof.Outcome `json:",omitempty"`
	}{status, a.Proofs.Of(wire.Fold(cmp.Or(req.Datacenter, a.Servers.Datacenter)))})
}

// verifyByServer lets a server of a datacenter test the members of its pools.
func (a *API) verifyByServer(w http.ResponseWriter, r *handler.Request, dc string) error {
	var reply wire.VerifyEncryptionReply
	req := &wire.VerifyEncryptionRequest{Datacenter: dc, WriteRequest: r.WithToken()}
	err := a.Servers.Call(r, wire.MethodOperatorVerifyEncryption, req, &reply)
	if err != nil {
		return err
	}
	report, err := proof.ParseReport(dc, &reply)
	if err != nil {
		return handler.Errorf(http.StatusBadGateway, "%s", err)
	}
	a.Proofs.Keep(wire.Fold(dc), report)
	return r.WriteJSON(w, report)
}

// EncryptionVerify makes this agent probe what the ports of every member accept. The probes
// cause traffic, so the method is PUT, which keeps out callers that may only read.
// The status is 200 even if the cluster is not strict: the answer has the result.
//
// With ?dc, a server of that datacenter runs the probes: this agent itself, if it is such a server.
func (a *API) EncryptionVerify(w http.ResponseWriter, r *handler.Request) error {
	body := struct{ LANOnly bool }{r.Params.Flag("lan")}
	if err := r.DecodeOptional(w, &body); err != nil {
		return err
	}
	if dc := r.DC(); dc != "" {
		isServerThere := dc == a.Servers.Datacenter && a.IsServer()
		if !isServerThere {
			return a.verifyByServer(w, r, dc)
		}
	}
	report, err := a.Agent.VerifyEncryption(r.Context(), body.LANOnly)
	if errors.Is(err, proof.ErrBusy) {
		return handler.Errorf(http.StatusTooManyRequests, "%s", err)
	}
	if err != nil {
		return err
	}
	return r.WriteJSON(w, report)
}

// Secure answers with the progress of "lictor secure" in the datacenters, or sets a new target.
func (a *API) Secure(w http.ResponseWriter, r *handler.Request) error {
	if r.Method == http.MethodGet {
		var status wire.SecureStatus
		req := &wire.SecureStatusRequest{Datacenter: r.DC(), LocalOnly: r.Params.Flag("local-only"), WriteRequest: r.WithToken()}
		if err := a.Servers.Call(r, wire.MethodSecureStatus, req, &status); err != nil {
			return err
		}
		summaries := handler.Convert(status.Datacenters, func(dc wire.SecureProgress) wire.SecureSummary { return dc.Summary() })
		return r.WriteJSON(w, SecureStatus{summaries})
	}
	return a.setSecure(w, r, &wire.SecureSetRequest{})
}

// SecureLower sets a target that may be lower than what the cluster has reached.
func (a *API) SecureLower(w http.ResponseWriter, r *handler.Request) error {
	return a.setSecure(w, r, &wire.SecureSetRequest{Lower: true})
}

// setSecure completes req with the target in the body, and sends it to the servers.
func (a *API) setSecure(w http.ResponseWriter, r *handler.Request, req *wire.SecureSetRequest) error {
	var body struct {
		Target, API string
		Except      []string
		Hold        bool
	}
	req.Datacenter, req.WriteRequest = r.DC(), r.WithToken()
	if err := r.DecodeBody(w, &body); err != nil {
		return err
	}
	req.Except, req.Hold = body.Except, body.Hold
	if body.API != "" {
		apiMode, known := wire.ParseSecureAPI(body.API)
		if !known {
			return handler.Errorf(http.StatusBadRequest, "API must be own, https or only-https")
		}
		req.API = &apiMode
	}
	req.Target = wire.ParseSecureStep(body.Target)
	if req.Target == wire.SecureUnknown && !req.Hold {
		return handler.Errorf(http.StatusBadRequest, "Target must be plain, ready, sending or strict")
	}
	var reply wire.SecureSetReply
	if err := a.Servers.Call(r, wire.MethodSecureSet, req, &reply); err != nil {
		return err
	}
	return r.WriteJSON(w, struct{ Unreachable []wire.SecureWaiting }{handler.OrEmpty(reply.Unreachable)})
}

// SecureStatus is the answer of GET /v1/operator/secure.
type SecureStatus struct{ Datacenters []wire.SecureSummary }

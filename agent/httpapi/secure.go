package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

// operatorSecure answers how far the datacenters are with their encryption, or sets another target for it.
func (a *API) operatorSecure(w http.ResponseWriter, r *request) error {
	if r.Method == http.MethodGet {
		var status wire.SecureStatus
		if err := a.write(r, wire.MethodSecureStatus, &wire.SecureStatusRequest{Datacenter: r.dc(), LocalOnly: r.q.flag("local-only"), WriteRequest: r.withToken()}, &status); err != nil {
			return err
		}
		answer := SecureStatus{[]wire.SecureSummary{}}
		for i := range status.Datacenters {
			answer.Datacenters = append(answer.Datacenters, status.Datacenters[i].Summary())
		}
		a.writeJSON(w, r, answer)
		return nil
	}
	return a.setSecure(w, r, false)
}

// secureLower sets a target that may be lower than what the cluster has reached.
func (a *API) secureLower(w http.ResponseWriter, r *request) error { return a.setSecure(w, r, true) }

func (a *API) setSecure(w http.ResponseWriter, r *request, lower bool) error {
	var body struct {
		Target, API string
		Except      []string
		Hold        bool
	}
	req := &wire.SecureSetRequest{Datacenter: r.dc(), Lower: lower, WriteRequest: r.withToken()}
	if err := decodeBody(w, r, &body); err != nil {
		return err
	}
	req.Except, req.Hold = body.Except, body.Hold
	if body.API != "" {
		decided, known := wire.ParseSecureAPI(body.API)
		if !known {
			return failure(http.StatusBadRequest, "API must be own, https or only-https")
		}
		req.API = &decided
	}
	if req.Target = wire.ParseSecureStep(body.Target); req.Target == wire.SecureUnknown && !req.Hold {
		return failure(http.StatusBadRequest, "Target must be plain, ready, sending or strict")
	}
	var reply wire.SecureSetReply
	if err := a.write(r, wire.MethodSecureSet, req, &reply); err != nil {
		return err
	}
	a.writeJSON(w, r, struct{ Unreachable []wire.SecureWaiting }{waitingList(reply.Unreachable)})
	return nil
}

// SecureStatus is the answer of GET /v1/operator/secure.
type SecureStatus struct{ Datacenters []wire.SecureSummary }

// waitingList returns a list that JSON shows as [] if it is empty.
func waitingList(list []wire.SecureWaiting) []wire.SecureWaiting {
	return append([]wire.SecureWaiting{}, list...)
}

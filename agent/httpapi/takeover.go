package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

// takeoverFinish lets the cluster use everything that only this program has.
func (a *API) takeoverFinish(w http.ResponseWriter, r *request) error {
	return empty(w, a.write(r, wire.MethodTakeoverFinish, &wire.FinishTakeoverRequest{Datacenter: r.dc(), WriteRequest: r.withToken()}, nil))
}

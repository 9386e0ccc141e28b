package httpapi

import (
	"net/http"
	"time"

	"lictor/rpc/wire"
)

// operatorFeatures lists the feature gates. This program has none, so it answers like a cluster of Consul
// whose leader has not set them up. The list never changes: a blocking query waits for all of its time.
func (a *API) operatorFeatures(w http.ResponseWriter, r *request) error {
	index, err := r.index()
	if err != nil {
		return err
	}
	wait, err := a.waitTime(r)
	if err != nil {
		return err
	}
	if index > 0 {
		select {
		case <-time.After(wait):
		case <-r.Context().Done():
		}
	}
	h := w.Header()
	setMeta(h, plain, &wire.QueryMeta{KnownLeader: true})
	h["X-Consul-Feature-Gates-Uninitialized"] = valueTrue
	a.writeJSON(w, r, []struct{}{})
	return nil
}

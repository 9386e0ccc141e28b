package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

func (a *API) statusLeader(w http.ResponseWriter, r *request) error {
	var leader string // an address, or "" if there is no leader
	if err := a.write(r, wire.MethodStatusLeader, &wire.DCSpecificRequest{Datacenter: r.dc()}, &leader); err != nil {
		return err
	}
	a.writeJSON(w, r, leader)
	return nil
}

func (a *API) statusPeers(w http.ResponseWriter, r *request) error {
	peers := []string{}
	if err := a.write(r, wire.MethodStatusPeers, &wire.DCSpecificRequest{Datacenter: r.dc()}, &peers); err != nil {
		return err
	}
	a.writeJSON(w, r, peers)
	return nil
}

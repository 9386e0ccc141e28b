package httpapi

import (
	"net/http"

	"lictor/rpc/wire"
)

const revokePath = "/v1/authority/revoke/"

// Revocation is the answer of PUT /v1/authority/revoke/NODE.
type Revocation struct {
	Known bool // the catalog has a node with this name
}

// authorityRevoke revokes all certificates that the node in the path has now.
func (a *API) authorityRevoke(w http.ResponseWriter, r *request) error {
	node, err := r.name(revokePath, "Missing the name of the node")
	if err != nil {
		return err
	}
	if !a.isServer() {
		return errRevokeOnServers
	}
	var reply wire.RevokeReply
	if err := a.write(r, wire.MethodAuthorityRevoke, &wire.RevokeRequest{Datacenter: r.dc(), Node: node, WriteRequest: r.withToken()}, &reply); err != nil {
		if refusesAgent(err) {
			return errRevokeOnServers
		}
		return err
	}
	a.writeJSON(w, r, Revocation{reply.Known})
	return nil
}

var errRevokeOnServers = failure(http.StatusForbidden, "%s: only the servers of a datacenter revoke its certificates. Ask one of them, on its own machine or over HTTPS", wire.ErrPermissionDenied)

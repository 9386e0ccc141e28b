package access

import (
	"errors"
	"net/http"
	"uuid"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// Bootstrap makes the first management token. The answer repeats the secret in the field ID, for clients that know tokens only by
// their secret.
func (a *API) Bootstrap(w http.ResponseWriter, r *handler.Request) error {
	byOperator := a.FromOperator(r.Request)
	var body struct {
		BootstrapSecret string
		Reset           bool
	}
	if err := r.DecodeOptional(w, &body); err != nil {
		return err
	}
	req := &wire.ACLBootstrapRequest{Datacenter: r.DC(), ByOperator: byOperator, Secret: body.BootstrapSecret, Reset: body.Reset}
	if req.Secret == "" {
		// This agent chooses the secret, so that it can repeat the call if the answer is lost. Otherwise a lost answer would lose
		// the token.
		req.Secret = uuid.NewV4().String()
	}
	t := &wire.ACLToken{}
	err := a.Servers.Call(r, wire.MethodACLBootstrapTokens, req, t)
	if errors.Is(err, wire.ErrBootstrapped) && !errors.Is(err, wire.ErrPermissionDenied) {
		return handler.Errorf(http.StatusForbidden, "%s: %s", wire.ErrPermissionDenied, err)
	}
	if err != nil {
		return err
	}
	return r.WriteJSON(w, struct {
		ID string
		*wire.ACLToken
	}{t.SecretID, t})
}

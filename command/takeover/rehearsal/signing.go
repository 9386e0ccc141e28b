package rehearsal

import (
	"context"
	"errors"

	"lictor/agent/config"
	"lictor/agent/server/trust/certificates"
	"lictor/rpc/wire"
)

// This file lets Lictor sign a certificate with the CA in the snapshot. The certificate and its key never leave the process.

var signed = &kind{name: "certificates"}

// trySigning records whether Lictor can sign with the CA of the cluster. It calls getStandby only if the cluster has a CA.
func (r *run) trySigning(ctx context.Context, getStandby func() (*standby, error)) error {
	answer, _, err := r.cluster.get(ctx, "/v1/connect/ca/roots", "")
	roots, _ := answer.(object)
	if hasNoCA := isCADisabled(err) || err == nil && isEmpty(roots["Roots"]); hasNoCA {
		return nil
	}
	s, err := getStandby()
	if errors.Is(err, errTooLittleMemory) {
		r.addNotAsked("whether Lictor can sign certificates: %s", err)
		return nil
	}
	if err != nil {
		return err
	}
	if root := certificates.ActiveRoot(s.state, nil); root == nil || !certificates.IsFromConsul(s.state, root) {
		return nil // the key of Lictor's CA is in no snapshot
	}
	switch err := s.methods.Trust.Certificates.TrySigning(); {
	case errors.Is(err, wire.ErrNoCAKey):
		r.addNotAsked("certificates: Consul has stored no key for its CA, " +
			"so this datacenter cannot sign any until the takeover is finished")
	case err != nil:
		r.addSetting("", config.Difference{
			Key: keyCA, Effect: "Lictor could not sign certificates for services or auto_encrypt clients: " + err.Error(),
			Advice: "Give the cluster a valid CA that uses the consul provider: consul connect ca set-config",
		})
	default:
		r.mu.Lock()
		defer r.mu.Unlock()
		r.raiseResultLocked(signed, "", same)
	}
	return nil
}

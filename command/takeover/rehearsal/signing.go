package rehearsal

import (
	"context"
	"errors"

	"lictor/agent/config"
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
	tried, err := s.methods.Security.Certificates.TrySigning(ctx)
	switch {
	case err != nil:
		r.addSetting("", config.Difference{
			Key: keyCA, Effect: "Lictor could not sign the certificates of services, and of clients with auto_encrypt: " + err.Error(),
			Advice: "Give the cluster a valid CA of the provider consul: consul connect ca set-config",
		})
	case tried:
		r.mu.Lock()
		defer r.mu.Unlock()
		r.raiseResultLocked(signed, "", same)
	}
	return nil
}

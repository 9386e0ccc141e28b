package certificates

import (
	"cmp"
	"context"
	"errors"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/lifetimes"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has what a cluster needs from its CA while that CA is Consul's.

var errOwnCA = errors.New("this datacenter has a Lictor CA, which does not sign intermediate CAs, " +
	"because their holder could impersonate the servers: " +
	"run Lictor on the servers of the secondary datacenter, and finish its takeover")

// signIntermediate answers the leader of a secondary datacenter that runs Consul. That leader asks when its datacenter is new, when the root
// has changed, and when its intermediate is half expired.
func (iss *Issuer) signIntermediate(_ context.Context, req *wire.SignRequest, reply *string) error {
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	s := iss.cfg.State()
	if !IsFromConsul(s, root) {
		return errOwnCA
	}
	cert, err := iss.cfg.Authority.IssueIntermediate(root, req.CSR, cmp.Or(s.CALifetime("IntermediateCertTTL"), defaultIntermediateTTL))
	if err != nil {
		return err
	}
	issued, err := authority.Describe(cert, tlsutil.Subject{})
	if err != nil {
		return err
	}
	iss.log.Info("issued an intermediate CA to a secondary datacenter of Consul", "serial", issued.SerialNumber, "expires", issued.ValidBefore)
	*reply = string(cert)
	return nil
}

const defaultIntermediateTTL = 365 * 24 * time.Hour

// lifetimes returns the lifetimes of certificates. As in Consul, the cluster's own LeafCertTTL takes precedence over that in the files.
func (iss *Issuer) lifetimes() lifetimes.Settings {
	l := iss.cfg.Lifetimes
	stored, _ := iss.cfg.State().LeafTTL()
	l.LeafCertTTL = cmp.Or(stored, l.LeafCertTTL)
	return l
}

// KeepLeafTTL copies Consul's LeafCertTTL to a note. The leader must call it before it changes the CAs, which may delete Consul's records.
func (iss *Issuer) KeepLeafTTL(ctx context.Context) error {
	ttl, isNoted := iss.cfg.State().LeafTTL()
	if ttl == 0 || isNoted || !iss.cfg.MayWriteNotes() {
		return nil
	}
	return iss.calls.WriteNotes(ctx, state.LeafTTLChange(ttl))
}

// CopyConsulCAKey prepares Consul's CA on this server, so that the server keeps the key when it leaves the Raft state. Servers without
// certificates could not fetch it from each other afterwards. CopyConsulCAKey returns when ctx ends.
func (iss *Issuer) CopyConsulCAKey(ctx context.Context) error {
	copiedID := ""
	for ctx.Err() == nil && iss.cfg.Authority != nil {
		ws, s := state.NewWatchSet(), iss.cfg.State()
		root := ActiveRoot(s, ws)
		needsCopy := root != nil && root.ID != copiedID && IsFromConsul(s, root) && s.SharedCAKey(root) != "" && !authority.IsSecondary(root)
		if needsCopy && !iss.cfg.Consensus.CaughtUp() { // while the log is replayed, the copy could overwrite the key of a later CA
			ws.WatchFor(ctx, keyRetryFirst/4)
			continue
		}
		if needsCopy {
			copiedID = root.ID
			if err := iss.cfg.Authority.PrepareInherited(root); err != nil {
				iss.log.Warn("could not copy the private key of Consul's CA into data_dir", "error", err)
			}
		}
		ws.WatchCtx(ctx)
	}
	return nil
}

// certificateIndex returns the index for a new certificate. A client of Consul wakes the programs that wait for a certificate when that
// index rises. The time rises without a write, but Consul's servers use the index of the Raft log, and would never overtake it. So the
// log counts while they may come back.
func (iss *Issuer) certificateIndex() uint64 {
	if iss.cfg.State().MayRollBack() {
		return iss.cfg.AppliedIndex()
	}
	return uint64(time.Now().UnixMilli())
}

// AdvanceIndex makes certificateIndex rise between two renewals of a certificate, even if nobody writes. The leader runs it. It returns when
// ctx ends, or the takeover is finished.
func (iss *Issuer) AdvanceIndex(ctx context.Context) {
	for sleep.For(ctx, iss.lifetimes().Leaf()/8) && iss.cfg.State().MayRollBack() {
		_, _ = iss.cfg.Consensus.ApplyEntry(ctx, fsm.AdvanceIndex()) // further attempts come before a certificate is due
	}
}

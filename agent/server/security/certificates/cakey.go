package certificates

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/security/authority"
	"lictor/agent/server/state"
	"lictor/loglimit"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"

	"github.com/hashicorp/go-hclog"
)

// This file gives the private key of the cluster's CA to all servers, so that no server is the only one that can
// issue certificates. A change of the CA is complete when all live servers have the new key.
//
// While a server is shut out, the others get the new key before the old CA is dropped. Until then, the thief can
// make the certificate of any server from the old CA. So the others only keep the key, and the leader alone uses it.

// giveCAKey answers with the private key of the cluster's CA. Only another server gets it,
// and only if a certificate proves that it is one.
func (iss *Issuer) giveCAKey(_ context.Context, c *rpc.Call) error {
	var req wire.Empty
	if err := c.Decode(&req); err != nil {
		return err
	}
	if c.Peer.Identity.Role != tlsutil.RoleServer {
		if iss.logLimit.Allow("CA key", c.Peer.IP().String()) {
			iss.log.Warn("refused to give the private key of the CA", "to", c.Peer.String(), "reason", call.ErrOnlyAddress)
		}
		return call.ErrOnlyAddress
	}
	replacing, err := iss.Guard.permitsKey(c.Peer.IP())
	if err != nil {
		return err
	}
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	ca, err := iss.cfg.Authority.Export(root.ID)
	if err != nil {
		return err
	}
	iss.log.Info("gave the private key of the CA to another server", "to", c.Peer.String())
	return c.Reply(&wire.AuthorityKeyReply{CA: ca, Keep: replacing})
}

// HeldCA returns the fingerprint of the CA that signs new certificates, if this server has its private key. It
// may keep the key for later.
func (iss *Issuer) HeldCA() string {
	root, err := iss.Signer()
	if err != nil || !iss.cfg.Authority.Has(root.ID) && !iss.cfg.Authority.Keeps(root.ID) {
		return ""
	}
	ca, err := tlsutil.CAFingerprint([]byte(root.RootCert))
	if err != nil {
		return ""
	}
	return ca
}

// Times of FetchCAKey.
const (
	keyRetryFirst = time.Second // first pause after a failure; each further one is twice as long
	keyRetryMax   = 5 * time.Second
	keyTimeout    = 10 * time.Second // for the answer of one server
)

// FetchCAKey gets the private key of the cluster's CA from another server whenever this one
// does not have it. It returns when ctx ends.
func (iss *Issuer) FetchCAKey(ctx context.Context) error {
	pause := keyRetryFirst
	var older []*wire.CARoot // CAs that must be gone before this server uses the key that it keeps
	// A server that starts passes through the old CAs in its log, and may not know the other servers yet.
	var missing loglimit.Streak
	warned := false
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		root := ActiveRoot(iss.cfg.State(), ws)
		switch {
		case iss.cfg.Authority == nil:
			return nil
		case root == nil || iss.cfg.Authority.Has(root.ID):
			pause, warned = keyRetryFirst, false
			missing.End()
			ws.WatchCtx(ctx)
			continue
		case !iss.calls.HasCertificate(): // the others would refuse; a reload may change that
			pause = keyRetryMax
		case iss.cfg.Authority.Keeps(root.ID) && !iss.trustsAny(older):
			if err := iss.useKeptKey(ctx); err != nil {
				iss.log.Error("could not use the private key of the cluster's new CA, will try again", "error", err)
			}
		default:
			err := iss.fetchCAKey(ctx, root)
			if err == nil && iss.cfg.Authority.Has(root.ID) {
				iss.log.Info("got the private key of the cluster's CA from another server")
				continue
			}
			if err == nil {
				older = iss.OlderCAs()
				break
			}
			_, own := iss.cfg.Authority.Export(root.ID)
			damaged := own != nil && !errors.Is(own, authority.ErrNoKey)
			if damaged {
				err = fmt.Errorf("%w; %w", own, err)
			}
			if (missing.Failed() == hclog.Warn || damaged) && !warned && ctx.Err() == nil {
				warned = true
				iss.log.Warn("no other server gives this one the private key of the cluster's CA; it cannot issue certificates yet, and goes on trying. If the server that had the key is lost, run lictor authority rotate", "error", err)
			}
		}
		wait, cancel := context.WithTimeout(ctx, pause/2+rand.N(pause/2))
		ws.WatchCtx(wait)
		cancel()
		pause = min(2*pause, keyRetryMax)
	}
	return nil
}

// OlderCAs returns the CAs that the active one replaces.
func (iss *Issuer) OlderCAs() []*wire.CARoot {
	_, roots := iss.cfg.State().CARoots(nil)
	return slices.DeleteFunc(slices.Clone(roots), func(r *wire.CARoot) bool { return r.Active })
}

func (iss *Issuer) trustsAny(roots []*wire.CARoot) bool {
	return slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return iss.cfg.TLS.Trusts(r.Bundle()) })
}

// useKeptKey begins to use the key that this server has kept while another server was shut out. This server
// refuses certificates from the old CA now, but a call that began before that may not have ended.
func (iss *Issuer) useKeptKey(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(keyRetryFirst):
	}
	if err := iss.cfg.Authority.UseKept(); err != nil {
		return err
	}
	iss.log.Info("this server can issue certificates from the new CA now")
	return nil
}

// fetchCAKey asks all other servers until one has the key of root.
func (iss *Issuer) fetchCAKey(ctx context.Context, root *wire.CARoot) error {
	servers := iss.cfg.Router.Servers(iss.cfg.Datacenter)
	if len(servers) == 0 {
		return wire.ErrNoServers
	}
	var all []error
	for _, s := range servers {
		if iss.calls.LacksTLS(s.Addr) {
			all = append(all, fmt.Errorf("%s: it has no certificate yet", s.Name))
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, keyTimeout)
		var reply wire.AuthorityKeyReply
		err := iss.cfg.Router.CallVerified(ctx, iss.cfg.Datacenter, s.Addr, wire.MethodAuthorityKey, &wire.Empty{}, &reply)
		cancel()
		switch {
		case err != nil:
		case reply.Keep:
			err = iss.cfg.Authority.Keep(root.ID, reply.CA)
		default:
			err = iss.cfg.Authority.Adopt(root.ID, reply.CA)
		}
		if err == nil {
			return nil
		}
		all = append(all, fmt.Errorf("%s: %w", s.Name, err))
	}
	return errors.Join(all...)
}

// AdoptCA keeps the CA that another server has given to this one.
func (iss *Issuer) AdoptCA(ca []byte) error {
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	return iss.cfg.Authority.Adopt(root.ID, ca)
}

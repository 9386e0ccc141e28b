package certificates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file copies the private key of the cluster's CA to all servers, so that every server can issue certificates. A change of
// the CA is complete when all live servers have the new key.

// giveCAKey returns the private key of the cluster's CA. The caller must prove with a certificate that it is a server of this datacenter.
func (iss *Issuer) giveCAKey(_ context.Context, peer rpcserver.Peer, _ *wire.Empty) (*wire.AuthorityKeyReply, error) {
	if peer.Identity.Role != tlsutil.RoleServer {
		if iss.logLimit.Allow("CA key", peer.IP().String()) {
			iss.log.Warn("refused to send the CA's private key", "to", peer.String(), "reason", call.ErrOnlyAddress)
		}
		return nil, call.ErrOnlyAddress
	}
	root, err := iss.Signer()
	if err != nil {
		return nil, err
	}
	if err := iss.checkServerKey(peer); err != nil { // the CA may have changed while the call waited for the log
		return nil, err
	}
	ca, err := iss.cfg.Authority.Export(root.ID)
	if err != nil {
		return nil, err
	}
	iss.log.Info("gave the private key of the CA to another server", "to", peer.String())
	return &wire.AuthorityKeyReply{CA: ca}, nil
}

// MakeSignerCurrent calls Authority.MakeCurrent for the CA that signs new certificates. It returns the fingerprint of that CA, or "" if
// this server lacks its private key. So when a server reports a new CA, its key file no longer has the old key.
func (iss *Issuer) MakeSignerCurrent() string {
	root, err := iss.Signer()
	if err != nil {
		return ""
	}
	if iss.cfg.Authority.MakeCurrent(root.ID) != nil {
		return ""
	}
	return Fingerprint(root)
}

// Times of FetchCAKey.
const (
	keyRetryFirst = time.Second // first pause after a failure; each further one is twice as long
	keyRetryMax   = 5 * time.Second
	keyTimeout    = 10 * time.Second // for the answer of one server
)

// FetchCAKey gets the private key of the active CA from another server whenever this server lacks it. It returns when ctx ends, or at
// once if the cluster has no CA.
func (iss *Issuer) FetchCAKey(ctx context.Context) error {
	pause := keyRetryFirst
	var previousCA *wire.CARoot // the last active CA whose key this server has had
	// Early failures are normal: a starting server replays the old CAs in its log, and may not know the other servers yet.
	var failures loglimit.Streak
	warned := false
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		root := ActiveRoot(iss.cfg.State(), ws)
		switch {
		case iss.cfg.Authority == nil:
			return nil
		case root == nil || iss.cfg.Authority.MakeCurrent(root.ID) == nil || authority.HasExpired(root):
			// There is nothing to fetch: the key of an expired CA would overwrite that of its successor. Wait until the CAs change.
			pause, warned = keyRetryFirst, false
			failures.End()
			iss.storeConfiguredCA(root, previousCA)
			previousCA = root
			ws.WatchCtx(ctx)
			continue
		case !iss.cfg.Consensus.CaughtUp(): // the state may have an old CA, whose key would overwrite that of the new one
			pause = keyRetryFirst / 4
		case !iss.calls.HasCertificate(): // the other servers would refuse; a reload may bring a certificate
			pause = keyRetryMax
		default:
			err := iss.askServersForKey(ctx, root)
			if err == nil && iss.cfg.Authority.MakeCurrent(root.ID) == nil {
				iss.log.Info("received the CA's private key from another server")
				continue
			}
			// No server has given the key. If this server has a file with the key that it cannot use, the warning says that, too.
			localErr := iss.cfg.Authority.MakeCurrent(root.ID)
			damaged := localErr != nil && !errors.Is(localErr, authority.ErrNoKey)
			if damaged {
				err = fmt.Errorf("%w; %w", localErr, err)
			}
			level := failures.Failed() // records this failure
			deservesWarning := level == hclog.Warn || damaged
			if deservesWarning && !warned && ctx.Err() == nil {
				warned = true
				iss.log.Warn("could not get the CA's private key from any other server; "+
					"it cannot issue certificates yet, and goes on trying. "+
					"If the server that had the key is lost, import your copy: lictor authority import CA.pem CA-key.pem. "+
					"If it was lost during a change of the CA, run lictor authority rotate", "error", err)
			}
		}
		ws.WatchFor(ctx, sleep.Jitter(pause, 0.5, 1))
		pause = sleep.Backoff{Limit: keyRetryMax}.After(pause)
	}
	return nil
}

// storeConfiguredCA updates the CA's file on a server that has the key in its configuration, and so never fetches it. previousCA is the
// CA that was active before. OlderCAs may lack it, because the state drops a replaced CA at once if no agent needs it.
// Both arguments may be nil.
func (iss *Issuer) storeConfiguredCA(activeCA, previousCA *wire.CARoot) {
	if activeCA == nil {
		return
	}
	replaced := iss.OlderCAs()
	if previousCA != nil {
		replaced = append(replaced, previousCA)
	}
	if err := iss.cfg.Authority.StoreConfigured(activeCA, replaced); err != nil {
		iss.log.Warn("could not store the CA of connect.ca_config in data_dir", "error", err)
	}
}

// OlderCAs returns the CAs that the active one replaces.
func (iss *Issuer) OlderCAs() []*wire.CARoot {
	_, roots := iss.cfg.State().CARoots(nil)
	return slices.DeleteFunc(slices.Clone(roots), func(r *wire.CARoot) bool { return r.Active })
}

// askServersForKey asks all other servers until one has the key of root.
func (iss *Issuer) askServersForKey(ctx context.Context, root *wire.CARoot) error {
	servers := iss.cfg.Router.Servers(iss.cfg.Datacenter)
	if len(servers) == 0 {
		return wire.ErrNoServers
	}
	var errs []error
	for _, s := range servers {
		if iss.calls.LacksTLS(s.Addr) {
			errs = append(errs, fmt.Errorf("%s: it has no certificate yet", s.Name))
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, keyTimeout)
		var reply wire.AuthorityKeyReply
		err := iss.cfg.Router.CallVerified(ctx, iss.cfg.Datacenter, s.Addr, wire.MethodAuthorityKey, &wire.Empty{}, &reply)
		cancel()
		if err == nil {
			err = iss.cfg.Authority.Adopt(root.ID, reply.CA)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", s.Name, err))
	}
	return errors.Join(errs...)
}

// AdoptCA stores the active CA with its private key, which another server has given to this one.
func (iss *Issuer) AdoptCA(ca []byte) error {
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	return iss.cfg.Authority.Adopt(root.ID, ca)
}

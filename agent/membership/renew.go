package membership

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"time"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/membership/enroll"
	"lictor/rpc/wire"
)

const (
	// renewalCheck is how often the agent looks whether its certificate is due. It looks at
	// the clock each time, because a timer stands still while a machine sleeps.
	renewalCheck = 10 * time.Second
	// minRenewalPause and maxRenewalPause limit the time between two attempts to renew.
	minRenewalPause, maxRenewalPause = time.Minute, 10 * time.Minute
	// renewalShare is how long the servers may take for the renewal of one agent if all renew
	// at once, after a change of the CA.
	renewalShare = 10 * time.Millisecond
)

// renewal renews the certificate that the cluster has issued to this agent.
type renewal struct {
	k      *Keeper
	due    time.Time
	failed int // attempts in a row
	// outdated counts the certificates in a row that this server has got from one that lags behind.
	outdated int
	// Anybody with the gossip key can announce other CAs.
	announced pacer
}

// renewCertificate returns a function that renews the certificate if it is time for that. The
// function must be called regularly.
func (k *Keeper) renewCertificate() func(context.Context) {
	var r *renewal
	cas := &trustWatch{k: k}
	return func(ctx context.Context) {
		if !k.isMember() {
			return
		}
		if r == nil {
			r = &renewal{k: k}
			r.schedule()
		}
		now := time.Now()
		if k.mustRenew.Swap(false) {
			r.due = now
		}
		first := cas.known == nil
		changed := cas.changed()
		if hasClusterCAs(k.cfg.Settings()) { // otherwise the agent never has exactly the CAs of the cluster
			// With the gossip key, somebody could also announce the old CAs for ever. So it counts,
			// too, that something else is announced beside them.
			changed = (changed || first) && len(cas.known) > 1 || !k.hasPresentTrust() && r.announced.allow(now)
		}
		if changed && now.Before(r.due) { // the next look at r.due may be renewalCheck later
			time.AfterFunc(time.Until(k.afterOthers()), k.RenewSoon)
		}
		if time.Now().Before(r.due) {
			return
		}
		r.run(ctx)
		if k.cfg.Server == nil || !hasClusterCAs(k.cfg.Settings()) || r.failed > 0 || k.hasPresentTrust() {
			r.outdated = 0
			return
		}
		time.AfterFunc(serverLag<<min(r.outdated, 8), k.RenewSoon)
		r.outdated++
	}
}

// schedule sets the time of the next renewal.
func (r *renewal) schedule() {
	cert, err := enrolled(r.k.cfg.Settings()).Certificate()
	if err != nil {
		r.k.log.Error("could not read the certificate of this agent", "error", err)
		r.retry()
		return
	}
	r.failed = 0
	r.due = enroll.RenewAt(cert.NotBefore, cert.NotAfter, time.Now(), rand.Float64())
	r.k.log.Info("this agent renews its certificate by itself", "expires", cert.NotAfter.UTC().Format(time.RFC3339), "renewal", r.due.UTC().Format(time.RFC3339))
}

// retry sets the time of the next attempt. The random part spreads the agents after a failure
// of the servers.
func (r *renewal) retry() {
	pause := min(minRenewalPause<<min(r.failed, 8), maxRenewalPause)
	r.failed++
	r.due = time.Now().Add(pause/2 + rand.N(pause))
}

func (r *renewal) run(ctx context.Context) {
	k := r.k
	k.changing.Lock()
	defer k.changing.Unlock()
	cfg := k.cfg.Settings()
	who := enrolled(cfg)
	var m *wire.Membership
	err := error(wire.ErrNoCAKey)
	if k.cfg.Server != nil {
		m, err = who.RenewWith(k.cfg.Server.RenewSelf)
	}
	if errors.Is(err, wire.ErrNoCAKey) {
		m, err = who.Renew(ctx, k.anyServer(cfg), k.joinAddrs())
	}
	if err == nil {
		err = k.useRenewed(m)
	}
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		r.retry()
		k.log.Warn("could not renew the certificate of this agent, will try again", "at", r.due.UTC().Format(time.RFC3339), "error", err)
		return
	}
	r.schedule()
}

// maxJoinAddrs is how many servers an agent remembers for its next start.
const maxJoinAddrs = 8

// joinAddrs returns the addresses at which other agents can join the live servers. This agent
// finds the cluster again after its next start, even if the server that it has joined through
// is gone.
func (k *Keeper) joinAddrs() []string {
	var addrs []string
	for _, s := range members.Servers(k.cfg.LAN.Members()) {
		if s.Alive() && s.Name != k.cfg.Settings().Node.Name && len(addrs) < maxJoinAddrs {
			addrs = append(addrs, net.JoinHostPort(s.Member.Addr.String(), strconv.Itoa(int(s.Port))))
		}
	}
	return addrs
}

// anyServer says how to reach the servers that gossip knows, and then those in retry_join.
func (k *Keeper) anyServer(cfg *config.Config) enroll.Servers {
	s := askOnce(cfg, func(line string) { k.log.Debug("renewal of the certificate: " + line) })
	configured := s.Find
	s.Find = func(ctx context.Context) (list []enroll.Server, err error) {
		for _, addr := range k.serverAddrs(cfg.Node.Datacenter) {
			list = append(list, enroll.Server{Addr: addr})
		}
		if len(list) == 0 {
			return configured(ctx)
		}
		return list, nil
	}
	return s
}

// useRenewed puts the new certificate in force, as a reload does, but reads no configuration.
// m is the answer of the server. If the cluster has taken a step since, the agent takes it, too.
func (k *Keeper) useRenewed(m *wire.Membership) error {
	if m.Step != wire.SecureUnknown && m.Step.String() != k.cfg.Settings().Member.Step {
		return k.useMembership(false)
	}
	err := k.cfg.ReplaceTLS(func(cfg *config.Config) error {
		if err := k.cfg.UpdateTLS(cfg); err != nil {
			return err
		}
		RefuseKnown(cfg, k.cfg.TLS, k.log)
		return nil
	})
	if wrong := enroll.WrongClock(m.Time, time.Now()); err == nil && wrong != "" {
		k.log.Warn(wrong)
	}
	return err
}

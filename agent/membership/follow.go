package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file makes the agent follow the steps that the cluster has decided with "lictor secure". The
// agent takes a step like a reload, and tells the leader.

// Times of followSecure.
const (
	secureWait       = 10 * time.Minute       // how long a blocking query for the plan may wait
	secureTellAgain  = time.Minute            // the same, for an agent with outdated settings: a new leader does not know of them
	secureRetry      = 200 * time.Millisecond // first pause after a failure; each further one is longer
	secureRetryMax   = 5 * time.Second
	secureStale      = 10 * time.Second // maximum age of what a server knows
	secureNoMethod   = 5 * time.Minute  // pause if the servers do not know the method
	secureCatchUp    = 3 * time.Second  // time without an answer before the agent asks for a new certificate instead
	rehearsalTimeout = 5 * time.Second
)

// followSecure asks for the plan of the datacenter, and takes each of its steps. It returns when ctx
// ends.
func (k *Keeper) followSecure(ctx context.Context) {
	f := &secureFollower{k: k}
	for ctx.Err() == nil {
		if pause := f.round(ctx); pause > 0 {
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
		}
	}
}

// secureFollower follows the plan.
type secureFollower struct {
	k        *Keeper
	index    uint64    // of the plan that this agent has followed; 0 if it has to ask again at once
	newest   uint64    // ModifyIndex of the newest plan that this agent has seen
	behind   time.Time // since when the servers have had only older ones; zero if they have not
	failing  time.Time // since when the servers have not answered; zero if they do
	attempts pacer
	failures int
	outdated bool     // the leader was told that this agent's own configuration says less than the plan
	cas      []string // IDs of the CAs that the cluster had when the agent last asked
}

// noticeCAs makes the agent renew its certificate if the cluster has other CAs now. It also gets to know
// then which CAs it must not trust any more. With auto_encrypt, the CA may have changed before the first answer.
func (f *secureFollower) noticeCAs(r *wire.SecurePlanReply) {
	changed := len(f.cas) > 0 && !slices.Equal(f.cas, r.Roots)
	if len(f.cas) == 0 {
		issuer, err := f.k.cfg.TLS.IssuerHash()
		changed = err == nil && issuer != r.CA
	}
	if changed {
		time.AfterFunc(time.Until(f.k.afterOthers()), f.k.RenewSoon)
	}
	f.cas = r.Roots
}

// round asks for the plan once, and follows it. It returns how long to wait before the next round.
func (f *secureFollower) round(ctx context.Context) time.Duration {
	k := f.k
	if k.hasConsulServer() {
		return secureRetryMax // Consul's servers do not know the question, and the cluster has no plan yet
	}
	wait := secureWait
	if f.outdated {
		wait = secureTellAgain
	}
	req := &wire.SecurePlanRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: f.index, MaxQueryTime: wait, AllowStale: true, MaxStaleDuration: secureStale}}
	var reply wire.SecurePlanReply
	call, cancel := context.WithTimeout(ctx, secureWait+secureWait/16+k.cfg.Router.HoldTimeout()) // a server may add a sixteenth
	err := k.cfg.Call(call, wire.MethodSecurePlan, req, &reply)
	cancel()
	switch {
	case ctx.Err() != nil:
		return 0
	case errors.Is(err, wire.ErrNoMethod), errors.Is(err, wire.ErrNoService):
		if k.hasConsulServer() { // an agent that has just started did not know the servers before the call
			return secureRetryMax
		}
		return secureNoMethod
	case err != nil:
		return f.unanswered(ctx, err)
	}
	if !f.failing.IsZero() {
		f.failing, f.failures = time.Time{}, 0
	}
	if reply.Index < f.index { // the state of the servers was replaced
		f.index = 0
	}
	k.revoked.refuse(k, reply.Revoked)
	f.noticeCAs(&reply)
	if reply.Index == f.index && !f.outdated || reply.Plan == nil {
		f.index = reply.Index
		return 0
	}
	if reply.Plan.ModifyIndex >= f.newest {
		f.behind = time.Time{}
	} else if f.behind.IsZero() {
		f.behind = time.Now()
	}
	// This server may be behind the one that answered before, but not for long. After that, the servers have another state, as
	// after a restored backup.
	if !f.behind.IsZero() && time.Since(f.behind) < 3*secureStale {
		return f.retry()
	}
	f.newest, f.behind = reply.Plan.ModifyIndex, time.Time{}
	if again := f.followKeys(ctx, &reply.Plan.Keys); again {
		f.index = 0
		return f.retry()
	}
	if !reply.Plan.Decides() || reply.Plan.Excepts(k.cfg.Settings().Node.Name) {
		f.index, f.failures = reply.Index, 0
		return 0
	}
	again, err := f.follow(ctx, &reply)
	if ctx.Err() != nil {
		return 0
	}
	if err != nil || again {
		f.index = 0
		return f.retry()
	}
	f.index, f.failures = reply.Index, 0
	return 0
}

// hasConsulServer reports whether a live server of this datacenter runs Consul.
func (k *Keeper) hasConsulServer() bool {
	return slices.ContainsFunc(members.Servers(k.cfg.LAN.Members()), func(m members.Member) bool { return m.Answers() && !m.IsLictor() })
}

// retry returns how long to wait after a failure.
func (f *secureFollower) retry() time.Duration {
	f.failures++
	return min(secureRetry*time.Duration(1+f.failures/4), secureRetryMax)
}

// unanswered is for an agent that gets no answer from the servers. Perhaps it was away while the others
// went on, and they refuse it now. Then it gets its settings as it renews its certificate, which the
// servers permit to every member.
func (f *secureFollower) unanswered(ctx context.Context, err error) time.Duration {
	k, now := f.k, time.Now()
	if f.failing.IsZero() {
		f.failing = now
	}
	cfg := k.cfg.Settings()
	if cfg.Member.Step != "" && cfg.Member.File != "" && cfg.Member.Step != wire.SecureStrict.String() && now.Sub(f.failing) > secureCatchUp && f.attempts.allow(now) {
		k.log.Info("no server answers; this agent asks whether the cluster has changed its encryption meanwhile", "error", err)
		if err := k.getSettings(ctx); err != nil && ctx.Err() == nil {
			k.log.Warn("could not ask the servers for the encryption of the cluster; will try again", "error", err)
		}
	}
	// With auto_encrypt, the servers may have dropped the CA of the certificate. Everybody gets a new one.
	if k.cfg.AutoEncrypt.issued.Load() != nil && now.Sub(f.failing) > secureCatchUp && f.attempts.allow(now) {
		k.RenewSoon()
	}
	return f.retry()
}

// getSettings gets a new certificate, and with it the settings of the cluster.
func (k *Keeper) getSettings(ctx context.Context) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	others, err := k.otherServers(ctx)
	if len(others) == 0 {
		return cmp.Or(err, error(wire.ErrNoServers))
	}
	m, err := k.renewAt(ctx, others, sayNothing)
	if err != nil {
		return err
	}
	return k.useRenewed(m)
}

// follow takes the step of the plan and tells the leader. It reports whether the agent has to try
// again, because the step after this one would fail.
func (f *secureFollower) follow(ctx context.Context, r *wire.SecurePlanReply) (again bool, err error) {
	k, plan := f.k, r.Plan
	node := k.cfg.Settings().Node
	if plan.Step == wire.SecureServers && !node.Server {
		return false, nil // clients come next
	}
	err = k.takeStep(ctx, r)
	c := &wire.SecureConfirmation{Node: node.Name, Step: plan.Step, Index: plan.ModifyIndex, Outdated: k.cfg.Settings().Outdated}
	if err == nil && plan.Settled && len(c.Outdated) == 0 && !f.outdated {
		return false, nil
	}
	if err != nil && f.failures == 0 { // the servers may not be ready for it yet
		k.log.Info("could not take a step of the cluster's encryption at once; will try again", "step", plan.Step, "error", err)
		return true, nil
	}
	if err != nil {
		k.log.Warn("could not take a step of the cluster's encryption; will try again", "step", plan.Step, "error", err)
		c.Error = err.Error()
	} else if next := plan.Step.Towards(plan.Target); next > plan.Step && next >= wire.SecureSending {
		c.Ahead, c.Clock = k.rehearse(ctx), time.Now()
	}
	var reply wire.SecureConfirmReply
	if confirmErr := k.cfg.Call(ctx, wire.MethodSecureConfirm, c, &reply); confirmErr != nil {
		return true, confirmErr
	}
	f.outdated = len(c.Outdated) > 0
	return len(c.Ahead) > 0 || reply.Again, err
}

// takeStep brings this agent to the step of the plan, if it is not there yet.
func (k *Keeper) takeStep(ctx context.Context, r *wire.SecurePlanReply) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	cfg, plan := k.cfg.Settings(), r.Plan
	who := enrolled(cfg)
	api, _ := wire.ParseSecureAPI(cfg.Member.API)
	own := wire.ParseSecureStep(cfg.Member.Step)
	switch {
	case plan.Step == wire.SecurePlain && !plan.Lowering:
		return nil // there is nothing to do yet
	case plan.Step != wire.SecurePlain && !who.Trusts(r.CA):
		if plan.Lowering || plan.Settled {
			return nil // this agent does not encrypt because of the cluster, or needs a join token
		}
		if err := k.adopt(ctx, r); err != nil {
			return err
		}
	case cfg.Member.Step == plan.Step.String() && api == plan.Settings().API:
		return nil
	case plan.Passed(own):
		return nil
	case own > plan.Step && !plan.Lowering:
		return fmt.Errorf("the cluster is at the step %q and does not go beyond %q, but this agent is at %q already, and does not lower its encryption without a command: run lictor secure -to=%s",
			plan.Step, plan.Target, cfg.Member.Step, cfg.Member.Step)
	default:
		if err := who.TakeStep(plan); err != nil {
			return err
		}
	}
	return k.useMembership(plan.Lowering)
}

// useMembership puts in force what the cluster has decided, as a reload does. lower permits it to
// reduce the encryption.
func (k *Keeper) useMembership(lower bool) error {
	if err := k.cfg.FollowCluster(lower); err != nil {
		return err
	}
	cfg := k.cfg.Settings()
	for _, line := range cfg.Outdated {
		k.log.Warn("this setting says less than the cluster has decided, and has no effect", "where", line)
	}
	k.log.Info("this agent follows the cluster's encryption", "step", cfg.Member.Step, "gossip", k.cfg.LAN.Posture(), "rpc", k.cfg.TLS.RPC().Posture())
	k.CheckRenewal() // the agent may have its first certificate
	return nil
}

// isMember reports whether this agent uses the certificate that it has got as a member. It does not after
// the cluster went back to plaintext.
func (k *Keeper) isMember() bool {
	cfg := k.cfg.Settings()
	return cfg.Member.File != "" && cfg.TLS.InternalRPC.CertFile == enrolled(cfg).CertFile()
}

// adopt gets this agent's first certificate, and the gossip key.
func (k *Keeper) adopt(ctx context.Context, r *wire.SecurePlanReply) error {
	cfg, plan := k.cfg.Settings(), r.Plan
	who := enrolled(cfg)
	who.GossipVerifyIncoming, who.GossipVerifyOutgoing = k.cfg.LAN.Verifies()
	own := k.cfg.TLS.RPC()
	who.Unnamed = own.HasCert && own.CertRole == tlsutil.RoleNone
	if k.cfg.Server != nil && k.cfg.Server.GivesCertificates(plan) {
		return who.AdoptSelf(
			func(request []byte) (*wire.Membership, error) {
				return k.cfg.Server.AdoptSelf(who.Node, request)
			},
			func(member []byte) ([][]byte, error) { return k.firstGossipKeys(ctx, plan, member) },
			k.joinAddrs(),
		)
	}
	addr, err := k.issuingServer(ctx, plan)
	if err != nil {
		return err
	}
	keepCA := func([]byte) error { return nil } // clients get none
	if k.cfg.Server != nil {
		keepCA = k.cfg.Server.AdoptCA
	}
	if who.Unnamed && own.VerifyOutgoing { // the servers may refuse everybody without a certificate
		ask := func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
			return k.cfg.Router.CallServer(ctx, cfg.Node.Datacenter, addr, wire.MethodSecureAdopt, req, reply)
		}
		if err := who.AdoptVerified(ask, k.joinAddrs(), keepCA); err != nil {
			return fmt.Errorf("get a certificate with a role from the server at %s: %w", addr, err)
		}
		return nil
	}
	if err := who.Adopt(ctx, cfg.Network.Source(), addr, r.CA, k.joinAddrs(), keepCA); err != nil {
		return fmt.Errorf("get a certificate from the server at %s: %w", addr, err)
	}
	return nil
}

// issuingServer returns the address of the server that gives certificates now.
func (k *Keeper) issuingServer(ctx context.Context, plan *wire.SecurePlan) (string, error) {
	if plan.Step > wire.SecureServers {
		var leader string
		err := k.cfg.Call(ctx, wire.MethodStatusLeader, &wire.DCSpecificRequest{}, &leader)
		if err == nil && leader == "" {
			err = wire.ErrNoLeader
		}
		return leader, err
	}
	for _, s := range members.Servers(k.cfg.LAN.Members()) {
		if s.ID == plan.Issuer {
			return s.RPCAddr.String(), nil
		}
	}
	return "", errors.New("the server that gives certificates now is not known here")
}

// sharesGossip reports whether another datacenter is in the same WAN pool, so that both need the same gossip
// keys. One that is only in a network area has keys of its own.
func (k *Keeper) sharesGossip(dc string) bool {
	return k.cfg.WAN != nil && dc != k.cfg.Settings().Node.Datacenter && slices.ContainsFunc(members.Servers(k.cfg.WAN.Members()), func(s members.Member) bool {
		return s.Datacenter == dc
	})
}

// firstGossipKeys returns the gossip keys for a datacenter that has none. They come from the datacenter
// where the change began, because all in a WAN pool need the same. member is this server's new certificate with its
// key, in PEM.
func (k *Keeper) firstGossipKeys(ctx context.Context, plan *wire.SecurePlan, member []byte) ([][]byte, error) {
	cfg := k.cfg.Settings()
	if !k.sharesGossip(plan.Origin) {
		return [][]byte{gossip.NewKey()}, nil
	}
	i := slices.IndexFunc(plan.Datacenters, func(dc wire.SecureDatacenter) bool { return dc.Name == plan.Origin })
	if i < 0 {
		return nil, fmt.Errorf("the datacenter %s, which has the gossip key, is not known here", plan.Origin)
	}
	cas, err := tlsutil.ParseCertificates([]byte(plan.Datacenters[i].CAs))
	if err != nil {
		return nil, fmt.Errorf("the CA of datacenter %s: %w", plan.Origin, err)
	}
	err = error(wire.ErrRemoteDCUnreachable)
	for _, ca := range cas {
		hash, hashErr := tlsutil.PublicKeyHash(ca.PublicKey)
		if hashErr != nil {
			return nil, hashErr
		}
		conf, confErr := tlsutil.JoinTarget{CAHash: hash, Datacenter: plan.Origin, Domain: cfg.Node.Domain, KeyExchanges: cfg.TLSUtil().InternalRPC.KeyExchanges()}.Config(member)
		if confErr != nil {
			return nil, confErr
		}
		for _, addr := range k.serverAddrs(plan.Origin) {
			var reply wire.WANKeysReply
			if err = rpc.CallJoining(ctx, cfg.Network.Source(), addr, conf, wire.MethodSecureWANKeys, &wire.Empty{}, &reply); err == nil {
				return reply.Keys, nil
			}
		}
	}
	return nil, fmt.Errorf("get the gossip key from datacenter %s: %w", plan.Origin, err)
}

// rehearse tries the connections that this agent will need when it verifies the servers, and returns
// what fails. A server that cannot be reached at all is not among that: it has other problems.
func (k *Keeper) rehearse(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, rehearsalTimeout)
	defer cancel()
	dcs := []string{k.cfg.Settings().Node.Datacenter}
	if k.cfg.Server != nil {
		dcs = k.cfg.Router.Datacenters()
	}
	var mu sync.Mutex // guards failed
	var failed []string
	var tried sync.WaitGroup
	for _, dc := range dcs {
		for _, target := range k.cfg.Router.Servers(dc) {
			tried.Go(func() {
				if err := k.cfg.Conns.Rehearse(ctx, target); err != nil {
					mu.Lock()
					defer mu.Unlock()
					failed = append(failed, err.Error())
				}
			})
		}
	}
	tried.Wait()
	slices.Sort(failed)
	return failed
}

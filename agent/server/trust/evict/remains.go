package evict

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file finds the secrets of an evicted machine that may still be in use: the old gossip key on servers that have missed the change, and
// ACL tokens. The leader records them when an eviction finishes. It checks them again at each repeated command, and regularly while any is left.

const (
	recheckEvery     = 10 * time.Second       // between two checks of a finished eviction that has left something
	keyHolderTimeout = 4 * time.Second        // for a server to say that it has only the new gossip key
	keyHolderRetry   = 250 * time.Millisecond // between two calls to such a server
	maxListedTokens  = 100
)

// findRemains records in an eviction that is about to finish which of the machine's secrets may still be in use.
func (e *Evictor) findRemains(ctx context.Context, goal *wire.Eviction) {
	if goal.ACLCutoff.Time.IsZero() { // the thief of a server could read new tokens until now
		goal.ACLCutoff = e.cfg.Access.Cutoff(e.cfg.AppliedIndex())
	}
	goal.KeyHolders = e.keyHolders(ctx, goal, func(wire.SecureWaiting) bool { return true })
	goal.AbsentServers = e.findAbsentServers(goal)
	e.findOldTokens(ctx, goal)
}

// recheck brings what remains of a finished eviction up to date, and returns the result.
func (e *Evictor) recheck(ctx context.Context, finished *wire.Eviction) (*wire.Eviction, error) {
	goal := *finished
	if len(goal.KeyHolders) > 0 { // the other servers have followed, and need not answer now
		goal.KeyHolders = e.keyHolders(ctx, &goal, func(s wire.SecureWaiting) bool { return namesServer(finished.KeyHolders, s) })
	}
	if keys := goal.Result.Keys; keys != nil {
		hasFollowed := func(s wire.SecureWaiting) bool {
			return namesServer(finished.KeyHolders, s) && !namesServer(goal.KeyHolders, s)
		}
		goal.Result.Keys = new(*keys)
		goal.Result.Keys.Left = slices.DeleteFunc(slices.Clone(keys.Left), hasFollowed)
	}
	goal.AbsentServers = e.stillAbsent(ctx, goal.AbsentServers)
	e.findOldTokens(ctx, &goal)
	if ctx.Err() != nil { // all servers have seemed silent
		return nil, ctx.Err()
	}
	goal.SharedTokens = e.sharedTokens(&goal)
	if reflect.DeepEqual(&goal, finished) {
		return finished, nil
	}
	goal.LeftOpen = goal.Result.Known && len(e.stillOpen(&goal)) > 0
	var changes []state.MetadataChange
	for _, name := range goal.Names {
		if reflect.DeepEqual(e.cfg.State().FinishedEviction(name), finished) { // a later eviction may have the name by now
			changes = append(changes, state.FinishedEvictionChange(name, &goal))
		}
	}
	return &goal, e.calls.WriteNotes(ctx, changes...)
}

// recheckAll calls recheck for each finished eviction that lictor health shows because of its last result. Once in each term, it does so for
// all that lictor health watches, because a restore may have brought back tokens. A restore starts a new term of the leader's duties.
func (e *Evictor) recheckAll(ctx context.Context) {
	isFirstRound, hasFailed := !e.hasRechecked.Load(), false
	for _, goal := range slices.Collect(e.cfg.State().FinishedEvictions()) {
		hasRemains := len(goal.KeyHolders)+len(goal.AbsentServers)+len(goal.TokenAdvice)+goal.Result.OldTokenCount+goal.Result.TokensLeft > 0
		if isDue := hasRemains || isFirstRound && goal.LeftOpen; !isDue {
			continue
		}
		_, err := e.recheck(ctx, goal)
		if ctx.Err() != nil { // a new eviction may be waiting
			return
		}
		if err != nil {
			hasFailed = true
			e.log.Warn("could not record the open items of an eviction; will try again", "node", goal.Node, "error", err)
		}
	}
	if !hasFailed {
		e.hasRechecked.Store(true)
	}
}

// namesServer reports whether a list has a server. An entry without a node stands for all servers of its datacenter.
func namesServer(list []wire.SecureWaiting, s wire.SecureWaiting) bool {
	return slices.ContainsFunc(list, func(entry wire.SecureWaiting) bool {
		return entry.Datacenter == s.Datacenter && (entry.Node == "" || s.Node == "" || wire.SameName(entry.Node, s.Node))
	})
}

// gossipServer is a server that shares the gossip key. addr is "" for a datacenter of which no server is known.
type gossipServer struct {
	wire.SecureWaiting
	addr string
}

// gossipServers returns the servers in Raft, the lost servers, and the servers of the other datacenters in the WAN pool.
func (e *Evictor) gossipServers(ctx context.Context) (servers []gossipServer) {
	add := func(dc, node, addr string) {
		if !slices.ContainsFunc(servers, func(s gossipServer) bool { return s.Datacenter == dc && s.addr == addr }) {
			servers = append(servers, gossipServer{wire.SecureWaiting{Node: node, Datacenter: dc}, addr})
		}
	}
	for _, s := range e.cfg.State().Lost().Servers {
		add(e.cfg.Datacenter, s.Node, s.Address)
	}
	inRaft, err := e.cfg.RaftServers(ctx)
	if err != nil {
		add(e.cfg.Datacenter, "", "")
	}
	for _, s := range inRaft {
		add(e.cfg.Datacenter, s.Node, s.Address)
	}
	remote := members.Servers(e.cfg.Plan.RemoteMembers())
	for _, dc := range e.cfg.Plan.GossipDatacenters() {
		before := len(servers)
		for _, m := range remote {
			if m.Datacenter == dc && m.Status != serf.StatusLeft {
				add(dc, m.Name, m.RPCAddr.String())
			}
		}
		if len(servers) == before {
			add(dc, "", "")
		}
	}
	return servers
}

// keyHolders asks the servers that mustAsk selects for their gossip keys. It returns those that may still have a key of the evicted machine.
func (e *Evictor) keyHolders(ctx context.Context, goal *wire.Eviction, mustAsk func(wire.SecureWaiting) bool) (holders []wire.SecureWaiting) {
	evicted := append(e.cfg.State().EvictedNames(), goal.Names...)
	servers := slices.DeleteFunc(e.gossipServers(ctx), func(s gossipServer) bool {
		return !mustAsk(s.SecureWaiting) || s.Datacenter == e.cfg.Datacenter && roster.HasName(evicted, s.Node)
	})
	ctx, cancel := context.WithTimeout(ctx, keyHolderTimeout)
	defer cancel()
	var asked sync.WaitGroup
	for i, s := range servers {
		asked.Go(func() { servers[i].Why = e.whyKeyMayRemain(ctx, s, goal.NewKey) })
	}
	asked.Wait()
	for _, s := range servers {
		if s.Why != "" {
			holders = append(holders, s.SecureWaiting)
		}
	}
	slices.SortFunc(holders, func(a, b wire.SecureWaiting) int {
		return cmp.Or(cmp.Compare(a.Datacenter, b.Datacenter), cmp.Compare(a.Node, b.Node))
	})
	return holders
}

// whyKeyMayRemain returns "" if a server has no gossip key from before newKey, or does not run. Gossip cannot tell a stopped server from one
// behind a broken link, so a server counts as stopped only if its machine refuses the connection.
func (e *Evictor) whyKeyMayRemain(ctx context.Context, s gossipServer, newKey string) string {
	if s.addr == "" {
		return "none of its servers is known"
	}
	for {
		status, err := e.askAboutItself(ctx, s.Datacenter, s.addr)
		switch {
		case errors.Is(err, syscall.ECONNREFUSED):
			return ""
		case err == nil && len(status.Rows) == 1:
			r, laterKey := &status.Rows[0], e.cfg.Keys.TargetKey()
			isOld := func(key string) bool { return key != "" && key != newKey && key != laterKey }
			if slices.ContainsFunc(slices.Concat([]string{r.Key, r.KeyWAN}, r.OtherKeys, r.OtherWAN), isOld) {
				return "it has another key"
			}
			return ""
		case members.AwaitsTakeover(err):
			return members.NotTakenOver
		case !sleep.For(ctx, keyHolderRetry): // a connection may have closed with the old CA
			return "it does not answer"
		}
	}
}

// askAboutItself asks one server how it encrypts.
func (e *Evictor) askAboutItself(ctx context.Context, dc, addr string) (*wire.EncryptionStatus, error) {
	req, status := &wire.EncryptionRequest{Datacenter: dc, LocalOnly: true, Self: true}, &wire.EncryptionStatus{}
	return status, e.cfg.Router.CallServer(ctx, dc, addr, wire.MethodOperatorEncryptionStatus, req, status)
}

// describeKeyHolder returns the way in that a result of keyHolders leaves.
func (e *Evictor) describeKeyHolder(s wire.SecureWaiting) string {
	holder, removal := "server "+s.Node, "force-leave "+shell.Argument(s.Node)
	switch {
	case s.Node == "":
		holder, removal = "datacenter "+s.Datacenter, "secure -except="+shell.Word(s.Datacenter)
	case s.Datacenter != e.cfg.Datacenter:
		holder, removal = holder+" of datacenter "+s.Datacenter, "force-leave -wan "+shell.Argument(s.Node)
	}
	return fmt.Sprintf("The old gossip key, which %s may still use (%s). Without a certificate from the cluster, it is cut off "+
		"until you give it the new key by hand. If it will not come back: lictor %s", holder, s.Why, removal)
}

// aclCutoff returns the moment up to which a machine may have learned of ACL tokens. An eviction that an earlier build has stored lacks it.
func (e *Evictor) aclCutoff(goal *wire.Eviction) wire.ACLCutoff {
	if !goal.ACLCutoff.Time.IsZero() {
		return goal.ACLCutoff
	}
	if r := e.cfg.State().Revocation(goal.Node); r != nil && goal.Revoked {
		return wire.ACLCutoff{Index: r.ModifyIndex, Time: r.Time}
	}
	return e.cfg.Access.Cutoff(e.cfg.AppliedIndex())
}

const primaryNotAsked = "An ACL token of the primary datacenter, which could not be asked for its tokens: "

// findOldTokens records the valid ACL tokens that the machine has had. A server has had all of them.
func (e *Evictor) findOldTokens(ctx context.Context, goal *wire.Eviction) {
	r, cutoff := &goal.Result, e.aclCutoff(goal)
	r.TokensLeft = 0
	for _, name := range goal.Names {
		r.TokensLeft += e.cfg.Access.CountNodeTokens(name, cutoff)
	}
	goal.TokenAdvice = nil
	ctx, cancel := context.WithTimeout(ctx, secureplan.RemoteTimeout)
	defer cancel()
	if !r.Server {
		e.findServiceTokens(ctx, goal)
		return
	}
	accessors, err := e.cfg.Access.TokensBefore(ctx, cutoff)
	r.OldTokenCount, r.OldTokens = len(accessors), accessors[:min(len(accessors), maxListedTokens)]
	if err != nil {
		goal.TokenAdvice = append(goal.TokenAdvice, primaryNotAsked+err.Error())
	}
	if e.cfg.Access.RecreatesInitialToken(cutoff) {
		goal.TokenAdvice = append(goal.TokenAdvice, "The secret in acl.tokens.initial_management, for which each new leader creates a token. "+
			"Remove that setting on all servers, and restart them one at a time")
	}
}

package evict

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/agent/trust/roster"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file decides whether a machine can be evicted while the servers have auto_encrypt.allow_tls. They refuse a certificate for a revoked
// name. But with a certificate for another name and the old gossip key, the machine could fetch the new key.

var errCertifiesMachine = errors.New("with auto_encrypt, it could get a certificate under another name")

// The order matters in each advice: the last step alone would cut off the other clients.
const (
	adviseAnonymous = "First give each agent a token for its own node (lictor acl set-agent-token agent). " +
		"Then remove that permission from the anonymous token"
	adviseShared = "First give the other holders new tokens, one for each node (lictor acl set-agent-token agent). " +
		"Then delete the old ones (lictor acl token delete)"
	adviseEnforce  = `First set acl.mode = "enforce" on the servers, and reload them. To see what they would then refuse: lictor acl report`
	adviseSameACLs = "First give them the acl settings of the leader. A reload is enough for acl.mode. Otherwise restart them one at a time"
)

// checkAutoEncrypt returns an error if auto_encrypt would let an evicted machine in again. The error says how to change that.
func (e *Evictor) checkAutoEncrypt(ctx context.Context, goal *wire.Eviction) error {
	err := e.checkOtherNames(goal)
	if err != nil && e.cfg.AutoEncrypt {
		return err
	}
	switch anyAllowsTLS, permissive := e.askAboutAutoEncrypt(ctx, goal); {
	case err != nil && anyAllowsTLS:
		return err
	case len(permissive) > 0:
		return fmt.Errorf("%w, because these servers do not deny requests without an ACL token: %s. %s",
			errCertifiesMachine, plural.ShortList(permissive), adviseSameACLs)
	}
	return nil
}

// settingTimeout limits how long a silent server delays a step of an eviction.
const settingTimeout = time.Second

// askAboutAutoEncrypt asks the other servers that are not being evicted, because their settings differ while the operator changes them. It
// reports whether one has auto_encrypt.allow_tls, and returns the names of those that also sign without an ACL token.
func (e *Evictor) askAboutAutoEncrypt(ctx context.Context, goal *wire.Eviction) (anyAllowsTLS bool, permissive []string) {
	ctx, cancel := context.WithTimeout(ctx, settingTimeout)
	defer cancel()
	servers, _ := e.cfg.RaftServers(ctx)
	evicted := append(roster.EvictedNames(e.cfg.State().Evictions(nil)), goal.Names...)
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, s := range servers {
		if s.ID == e.cfg.NodeID || roster.HasName(evicted, s.Node) {
			continue
		}
		asked.Go(func() {
			status, err := e.askAboutItself(ctx, e.cfg.Datacenter, s.Address)
			if err != nil || !status.AutoEncrypt {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			anyAllowsTLS = true
			if status.PermitsByDefault {
				permissive = append(permissive, s.Node)
			}
		})
	}
	asked.Wait()
	slices.Sort(permissive)
	return anyAllowsTLS, permissive
}

// checkOtherNames returns an error if access control would not keep a machine from a certificate for another name.
func (e *Evictor) checkOtherNames(goal *wire.Eviction) error {
	refuse := func(reason, advice string) error {
		return fmt.Errorf("%w, because %s. %s", errCertifiesMachine, reason, advice)
	}
	switch {
	case e.cfg.Access.InReportMode() && !goal.Result.Server:
		return refuse("access control is in report mode", adviseEnforce)
	case !e.cfg.Access.DeniesByDefault():
		return refuse("the servers do not deny requests without an ACL token", e.adviseJoinTokens(goal))
	case goal.Result.Server:
		return refuse("a server knows the ACL tokens of all agents", e.adviseJoinTokens(goal))
	case !e.cfg.Access.HasAllTokens():
		return refuse("this datacenter does not replicate ACL tokens, and cannot check them", e.adviseJoinTokens(goal))
	case e.cfg.Access.AnonymousWritesOtherNodes(goal.Node):
		return refuse("the anonymous token may write nodes", adviseAnonymous)
	}
	if shared := e.sharedTokens(goal); len(shared) > 0 {
		return refuse("it may have an ACL token that can write other nodes too ("+plural.ShortList(shared)+")", adviseShared)
	}
	return nil
}

// adviseJoinTokens says how to turn auto_encrypt off.
func (e *Evictor) adviseJoinTokens(goal *wire.Eviction) string {
	var steps []string
	if goal.Result.Server { // it would get the key of an imported CA
		steps = append(steps, "block the machine in a firewall")
	}
	if _, err := e.cfg.Certificates.MemberSigner(); err != nil {
		steps = append(steps, "let the cluster issue join tokens (lictor authority import CA.pem CA-key.pem; "+
			"without that key, lictor authority create says what to do)")
	}
	steps = append(steps,
		"give each client with auto_encrypt a join token (lictor join-token create), and restart it with that token and without auto_encrypt.tls",
		"set auto_encrypt.allow_tls = false on all servers, and restart them one at a time")
	return "First " + strings.Join(steps, ". Then ")
}

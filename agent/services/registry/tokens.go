package registry

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/services/checks"
	"lictor/rpc/wire"
)

// Tokens provides the ACL tokens for the registry's calls to the servers. Any token may be "", which means the
// anonymous token. The methods may be called from any goroutine.
type Tokens interface {
	// ForNode returns the agent's token. It is used to write the node's own entry in the catalog, to read the node's
	// services and checks there, to remove them, and to set the results of checks whose own token is refused.
	ForNode() string
	// MemberKey returns the value of wire.AsMember for those calls. It is "" if the agent has a token of its own.
	MemberKey() string
	// ForService returns the token for services and checks that have no token of their own. fromFile means that the
	// service or check is in a configuration file.
	ForService(fromFile bool) string
	// Accessor returns the public name of a token, for the log.
	Accessor(ctx context.Context, token string) string
}

type noTokens struct{}

func (noTokens) ForNode() string                         { return "" }
func (noTokens) MemberKey() string                       { return "" }
func (noTokens) ForService(bool) string                  { return "" }
func (noTokens) Accessor(context.Context, string) string { return "" }

// tokenOf returns the token with which a service or a check is registered. ownToken is the token in its definition.
func (reg *Registry) tokenOf(ownToken, source string) string {
	if ownToken != "" {
		return ownToken
	}
	return reg.cfg.Tokens.ForService(source == checks.SourceLocal)
}

// blockedError is an ACL refusal. Its log text is the same as Consul's, because operators have alerts on it.
type blockedError struct {
	error
	text     string // "Service registration blocked by ACLs"
	key, id  string // what was refused: key is "node", "service" or "check"
	accessor string
}

func (e *blockedError) Unwrap() error { return e.error }

// wrapACLRefusal wraps an ACL refusal in a blockedError and counts it. It returns other errors unchanged.
func (reg *Registry) wrapACLRefusal(ctx context.Context, err error, text, kind, id, token string) error {
	if !wire.RefusedByACLs(err) {
		return err
	}
	metrics.IncrCounter([]string{"acl", "blocked", kind, "registration"}, 1)
	return &blockedError{err, text, kind, id, reg.cfg.Tokens.Accessor(ctx, token)}
}

// noteToken keeps the list of DeadTokens up to date. err is the answer to the registration of item, such as "service web", with token.
func (reg *Registry) noteToken(item, token string, err error) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if token != "" && errors.Is(err, wire.ErrACLNotFound) {
		reg.deadTokens[keyOf(item)] = item
	} else if err == nil {
		delete(reg.deadTokens, keyOf(item))
	}
}

// DeadTokens returns the services and checks whose token the servers do not know.
func (reg *Registry) DeadTokens() []string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return slices.Sorted(maps.Values(reg.deadTokens))
}

// nodeRequest is a write that needs permission for the node.
type nodeRequest interface {
	wire.WithToken
	wire.WithMember
}

// writeAsNode sends a change with the agent's permission for its node. A member has that permission without a token, so an unknown default
// token must not get in its way.
func (reg *Registry) writeAsNode(ctx context.Context, method string, req nodeRequest) error {
	req.SetToken(reg.cfg.Tokens.ForNode())
	*req.Member() = reg.cfg.Tokens.MemberKey()
	err := reg.write(ctx, method, req)
	if errors.Is(err, wire.ErrACLNotFound) && reg.cfg.Tokens.MemberKey() != "" {
		req.SetToken(wire.ACLAnonymousSecret)
		err = reg.write(ctx, method, req)
	}
	return err
}

// read reads the catalog data of this node. If the servers do not know the agent's token, it retries with the anonymous
// token. Entries that this token cannot see are registered again, which is harmless.
func (reg *Registry) read(ctx context.Context, allowStale bool, method string, reply any) error {
	req := reg.readRequest(allowStale, reg.cfg.Tokens.ForNode())
	err := reg.call(ctx, method, req, reply)
	if errors.Is(err, wire.ErrACLNotFound) && req.Token != "" {
		err = reg.call(ctx, method, reg.readRequest(allowStale, wire.ACLAnonymousSecret), reply)
	}
	return err
}

// Needs returns the writes with which the agent keeps its node, its services and its checks up to date. It lists no removals: the token
// that may write the node may also remove everything on it.
func (reg *Registry) Needs() []wire.ACLNeed {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	needs := []wire.ACLNeed{{Token: reg.cfg.Tokens.ForNode()}}
	for _, e := range reg.services {
		needs = append(needs, wire.ACLNeed{Token: reg.tokenOf(e.svc.Token, e.svc.Source), Service: e.ns.Service, ServiceID: e.id})
	}
	for _, e := range reg.checks {
		need := wire.ACLNeed{Token: reg.tokenOf(e.def.Token, e.def.Source), CheckID: e.id}
		if svc := reg.services[e.service]; svc != nil {
			need.ServiceID = svc.id
		}
		needs = append(needs, need)
	}
	return needs
}

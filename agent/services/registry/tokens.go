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

// Tokens has the tokens for what the agent tells the servers. All of them may be "", which means
// the anonymous token. Its methods may be called from any goroutine.
type Tokens interface {
	// ForNode returns the token for the node's own entry in the catalog, to read what the catalog
	// has of this node, and to remove services and checks.
	ForNode() string
	// ForService returns the token for services and checks without one of their own. fromFile
	// means that the service or check is in a configuration file.
	ForService(fromFile bool) string
	// Accessor returns the public name of a token, for the log.
	Accessor(ctx context.Context, token string) string
}

type noTokens struct{}

func (noTokens) ForNode() string                         { return "" }
func (noTokens) ForService(bool) string                  { return "" }
func (noTokens) Accessor(context.Context, string) string { return "" }

// tokenOf returns the token with which a service or a check is registered. given is the one in its
// definition.
func (reg *Registry) tokenOf(given, source string) string {
	if given != "" {
		return given
	}
	return reg.cfg.Tokens.ForService(source == checks.SourceLocal)
}

// blockedError is a refusal because of a token. People have alerts on its text in the log, which is
// that of Consul.
type blockedError struct {
	error
	text     string // "Service registration blocked by ACLs"
	key, id  string // what was refused
	accessor string
}

func (e *blockedError) Unwrap() error { return e.error }

// blocked returns err, with what the log says about it if a token is the reason.
func (reg *Registry) blocked(ctx context.Context, err error, text, key, id, token string) error {
	if !wire.RefusedByACLs(err) {
		return err
	}
	metrics.IncrCounter([]string{"acl", "blocked", key, "registration"}, 1)
	return &blockedError{err, text, key, id, reg.cfg.Tokens.Accessor(ctx, token)}
}

// withToken calls send with the token of a service or a check. If the servers do not know the token
// any more, the agent's own token is tried: otherwise a deleted token would leave an entry in the
// catalog that nobody updates. The agent has checked the token when the service was registered.
func (reg *Registry) withToken(item, token string, send func(token string) error) error {
	err := send(token)
	dead := token != "" && errors.Is(err, wire.ErrACLNotFound)
	reg.mu.Lock()
	if dead {
		reg.deadTokens[keyOf(item)] = item
	} else if err == nil {
		delete(reg.deadTokens, keyOf(item))
	}
	reg.mu.Unlock()
	if agent := reg.cfg.Tokens.ForNode(); dead && agent != token && agent != "" {
		if retried := send(agent); !wire.RefusedByACLs(retried) {
			return retried
		}
	}
	return err
}

// DeadTokens returns the services and checks whose token the servers do not know.
func (reg *Registry) DeadTokens() []string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	return slices.Sorted(maps.Values(reg.deadTokens))
}

// read reads what the catalog has of this node. If the servers do not know the agent's token,
// everybody's rights count: what cannot be seen is registered again, which does no harm.
func (reg *Registry) read(ctx context.Context, method string, reply any) error {
	req := reg.readRequest()
	req.Token = reg.cfg.Tokens.ForNode()
	err := reg.call(ctx, method, req, reply)
	if errors.Is(err, wire.ErrACLNotFound) && req.Token != "" {
		req = reg.readRequest()
		req.Token = wire.ACLAnonymousSecret
		err = reg.call(ctx, method, req, reply)
	}
	return err
}

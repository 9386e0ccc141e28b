package handler

import (
	"context"
	"sync"

	"lictor/agent/acl/tokens"
)

// defaultToken notifies requests without a token when the agent's default token changes. The zero value is ready to use, and is
// safe for concurrent use.
type defaultToken struct {
	mu     sync.Mutex // guards the fields below
	secret string
	ctx    context.Context // ends when secret is replaced
	cancel context.CancelFunc
}

// updateLocked records the agent's current default token. If the token has changed, it ends the context of the old token.
func (d *defaultToken) updateLocked(backend Tokens) {
	current, _ := backend.TokenFor(tokens.Default)
	if d.ctx != nil {
		if current == d.secret {
			return
		}
		d.cancel()
	}
	d.secret = current
	d.ctx, d.cancel = context.WithCancel(context.Background())
}

// TokensChanged ends the waits of requests without a token, if the agent's default token has changed.
func (e *Env) TokensChanged() {
	d := &e.defaultToken
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(e.Tokens)
}

// defaultTokenContext returns a context that ends when secret is not the agent's default token any more.
func (e *Env) defaultTokenContext(secret string) context.Context {
	d := &e.defaultToken
	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(e.Tokens)
	if secret == d.secret {
		return d.ctx
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	return ended
}

// TokenContext returns a context that ends when the request would get another token. That happens only to a request that uses the
// agent's default token.
func (r *Request) TokenContext() context.Context {
	if r.SentToken() != "" {
		return context.Background()
	}
	return r.env.defaultTokenContext(r.Token())
}

package leaf

import (
	"context"
	"strings"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Follow renews all certificates when the CAs of the datacenter change, after the time that delay returns. It begins to ask the servers with
// the first certificate, because most agents never have one. It returns when ctx ends.
func (c *Certs) Follow(ctx context.Context, delay func() time.Duration) {
	var known *wire.IndexedCARoots
	select {
	case known = <-c.firstCAs:
	case <-ctx.Done():
		return
	}
	for pause := followBackoff.First; sleep.For(ctx, sleep.Jitter(pause, 1, 2)); {
		current, err := c.fetchCAs(ctx, known.Index)
		if err != nil {
			pause = followBackoff.After(pause)
			continue
		}
		if signers(current) != signers(known) && sleep.For(ctx, delay()) {
			c.caChanged.Raise()
		}
		known, pause = current, followBackoff.First
	}
}

// The pause between two queries of Follow grows with each error.
var followBackoff = sleep.Backoff{First: 100 * time.Millisecond, Limit: 5 * time.Second}

// fetchCAs returns the CAs of the datacenter. It waits for a change after the index, unless that is 0.
func (c *Certs) fetchCAs(ctx context.Context, after uint64) (*wire.IndexedCARoots, error) {
	req, reply := &wire.DCSpecificRequest{Datacenter: c.cfg.Datacenter}, &wire.IndexedCARoots{}
	req.AllowStale, req.MinQueryIndex = true, after
	return reply, c.cfg.RPC(ctx, wire.MethodConnectCARoots, req, reply)
}

// signers returns a text that changes with the CAs and with their chains.
func signers(cas *wire.IndexedCARoots) string {
	all := []string{cas.ActiveRootID}
	for _, root := range cas.Roots {
		all = append(all, string(root.Bundle()))
	}
	return strings.Join(all, "\n")
}

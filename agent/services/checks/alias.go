package checks

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

const (
	aliasWait     = 10 * time.Minute // of one blocking query
	aliasRetry    = time.Second      // after the first failure, doubled after each one, up to
	aliasRetryMax = time.Minute
)

// alias copies the worst status among the checks of a service or a node. It reads the
// checks of its own agent directly and those of other nodes from the servers.
type alias struct {
	id, node, service string
	token             string
	opts              Options
}

func (c *alias) Run(ctx context.Context) {
	if c.node == "" || wire.SameName(c.node, c.opts.Node) {
		c.runLocal(ctx)
	} else {
		c.runRemote(ctx)
	}
}

func (c *alias) runLocal(ctx context.Context) {
	var before [2]string
	for {
		changed := c.opts.Registry.Changed(c.service) // taken first, so that no change is missed
		status, output := c.judge(c.opts.Registry.ChecksOf(c.service), c.opts.Registry.HasService)
		if now := [2]string{status, output}; now != before { // UpdateCheck below can cause a change, too
			before = now
			c.opts.Notify.UpdateCheck(c.id, status, output)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

func (c *alias) runRemote(ctx context.Context) {
	index, wait := uint64(0), aliasRetry
	for {
		list, next, err := c.fetchChecks(ctx, index)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			status, output := c.judge(list, func(id string) bool { return c.remoteHasService(ctx, id) })
			if ctx.Err() != nil {
				return
			}
			c.opts.Notify.UpdateCheck(c.id, status, output)
			if next >= max(index, 1) { // otherwise the servers have another state, and the check begins anew
				index, wait = next, aliasRetry
				continue
			}
		} else {
			c.opts.Notify.UpdateCheck(c.id, wire.HealthCritical, script.Clip("cannot read the checks of node "+c.node+" from the servers: "+err.Error(), c.opts.MaxOutput))
		}
		index = 0
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait + rand.N(wait)):
		}
		wait = min(2*wait, aliasRetryMax)
	}
}

func (c *alias) fetchChecks(ctx context.Context, index uint64) ([]*wire.HealthCheck, uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, aliasWait+aliasWait/8)
	defer cancel()
	req := wire.NodeSpecificRequest{Datacenter: c.opts.Datacenter, Node: c.node}
	req.AllowStale, req.MinQueryIndex, req.MaxQueryTime, req.Token = true, index, aliasWait, c.token
	var reply wire.IndexedHealthChecks
	err := c.opts.RPC.Call(ctx, wire.MethodHealthNodeChecks, &req, &reply)
	return reply.HealthChecks, reply.Index, err
}

// remoteHasService reports whether the other node has the service. It returns false if
// the servers do not answer.
func (c *alias) remoteHasService(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, networkTimeout)
	defer cancel()
	req := wire.NodeSpecificRequest{Datacenter: c.opts.Datacenter, Node: c.node}
	req.AllowStale, req.Token = true, c.token
	var reply wire.IndexedNodeServices
	if err := c.opts.RPC.Call(ctx, wire.MethodCatalogNodeServices, &req, &reply); err != nil || reply.NodeServices == nil {
		return false
	}
	for other := range reply.NodeServices.Services {
		if wire.SameName(other, id) {
			return true
		}
	}
	return false
}

// judge returns the worst status among the checks of the node itself and those of the service,
// if one is named.
//
// It ignores itself, and all aliases that do not belong to the service. Otherwise two
// aliases that watch each other would stay critical for ever.
func (c *alias) judge(list []*wire.HealthCheck, hasService func(id string) bool) (status, output string) {
	status, found := wire.HealthPassing, false
	ofService := func(hc *wire.HealthCheck) bool { return c.service != "" && wire.SameName(hc.ServiceID, c.service) }
	list = slices.DeleteFunc(slices.Clone(list), func(hc *wire.HealthCheck) bool {
		other := !ofService(hc)
		return wire.SameName(hc.Node, c.opts.Node) && hc.CheckID == c.id || other && (hc.ServiceID != "" || hc.Type == KindAlias)
	})
	slices.SortFunc(list, func(a, b *wire.HealthCheck) int { return strings.Compare(a.CheckID, b.CheckID) })
	for _, hc := range list {
		found = found || c.service == "" || ofService(hc)
		reason := fmt.Sprintf("Aliased check %q failing", hc.Name)
		if hc.Type != KindAlias {
			reason += ": " + hc.Output
		}
		if hc.Status != wire.HealthPassing && c.opts.MayRead != nil && !c.opts.MayRead(hc) {
			reason = "A check is failing that the token of this alias check does not permit to read"
		}
		switch {
		case hc.Status == wire.HealthCritical:
			return hc.Status, script.Clip(reason, c.opts.MaxOutput)
		case hc.Status == wire.HealthWarning:
			status, output = hc.Status, script.Clip(reason, c.opts.MaxOutput)
		}
	}
	switch {
	case c.service != "" && !found && !hasService(c.service):
		return wire.HealthCritical, fmt.Sprintf("Service %s could not be found on node %s", c.service, cmp.Or(c.node, c.opts.Node))
	case status != wire.HealthPassing:
		return status, output
	case !found:
		return status, "No checks found."
	}
	return status, "All checks passing."
}

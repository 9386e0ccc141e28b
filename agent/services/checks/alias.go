package checks

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/agent/services/script"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

const (
	aliasWait = 10 * time.Minute // the wait time of one blocking query
	// aliasPatience is how long a check keeps its status while no server answers. The server may be restarting, and an
	// agent that has just started knows no servers yet.
	aliasPatience = 30 * time.Second
)

// aliasBackoff spaces the queries after a failure.
var aliasBackoff = sleep.Backoff{First: time.Second, Limit: time.Minute}

// alias copies the worst status among the checks of a service or a node. It reads the
// checks of its own agent directly and those of other nodes from the servers.
type alias struct {
	id, node, service string // id is that of the alias check itself; node and service name what it follows
	token             string
	opts              Options
}

func (c *alias) Start(ctx context.Context, tasks *sync.WaitGroup) {
	if c.node == "" || wire.SameName(c.node, c.opts.Node) {
		tasks.Go(func() { c.runLocal(ctx) })
	} else {
		tasks.Go(func() { c.runRemote(ctx) })
	}
}

// runLocal follows checks of this agent. After a restart, it reports nothing until these checks have their first status.
func (c *alias) runLocal(ctx context.Context) {
	var reported result
	for {
		changed := c.opts.Registry.Changed(c.service) // taken first, so that no change is missed
		if c.opts.AwaitsTarget == nil || !c.opts.AwaitsTarget() {
			status, output := c.judge(c.opts.Registry.ChecksOf(c.service), func() bool {
				return c.service == "" || c.opts.Registry.HasService(c.service)
			})
			// Report only a new result, because the UpdateCheck below can itself wake this loop.
			if current := (result{status, output}); current != reported {
				reported = current
				c.opts.Notify.UpdateCheck(c.id, status, output)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// runRemote follows checks of another node, with blocking queries. If the servers return an error, the check becomes critical
// at once. If no server answers, it keeps its status for aliasPatience.
func (c *alias) runRemote(ctx context.Context) {
	var query aliasQuery
	var pause time.Duration
	var failingSince time.Time // zero while the servers answer
	for {
		status, output, next, err := c.judgeRemote(ctx, query)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			failingSince = time.Time{}
			c.opts.Notify.UpdateCheck(c.id, status, output)
			if next.index >= max(query.index, 1) { // otherwise the index went back or is 0: back off and restart from index 0
				query, pause = next, 0
				continue
			}
		} else {
			failingSince = cmp.Or(failingSince, time.Now())
			if !c.unanswered(err) || time.Since(failingSince) >= aliasPatience {
				output := "cannot read the checks of node " + c.node + " from the servers: " + err.Error()
				c.opts.Notify.UpdateCheck(c.id, wire.HealthCritical, script.Clip(output, c.opts.MaxOutput))
			}
		}
		query = aliasQuery{}
		pause = aliasBackoff.After(pause)
		if !sleep.For(ctx, sleep.Jitter(pause, 1, 2)) {
			return
		}
	}
}

func (c *alias) unanswered(err error) bool { return c.opts.Unanswered != nil && c.opts.Unanswered(err) }

// aliasQuery says what a query for the checks of another node waits for. With the zero value, it does not wait.
type aliasQuery struct {
	index uint64
	wait  time.Duration
}

// uncheckedWait replaces aliasWait for a target without checks, which can come and go without waking the query.
const uncheckedWait = 10 * time.Second

// judgeRemote waits until the checks of the other node have changed, and returns the result with the next query.
func (c *alias) judgeRemote(ctx context.Context, query aliasQuery) (status, output string, next aliasQuery, err error) {
	list, index, err := c.fetchChecks(ctx, query)
	if err != nil {
		return "", "", next, err
	}
	next = aliasQuery{index, aliasWait}
	status, output = c.judge(list, func() (exists bool) {
		next.wait = uncheckedWait
		exists, err = c.remoteTargetExists(ctx)
		return exists
	})
	return status, output, next, err
}

func (c *alias) fetchChecks(ctx context.Context, query aliasQuery) ([]*wire.HealthCheck, uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, aliasWait+aliasWait/8)
	defer cancel()
	req := wire.NodeSpecificRequest{Datacenter: c.opts.Datacenter, Node: c.node}
	req.AllowStale, req.MinQueryIndex, req.MaxQueryTime, req.Token = true, query.index, query.wait, c.token
	var reply wire.IndexedHealthChecks
	err := c.opts.RPC.Call(ctx, wire.MethodHealthNodeChecks, &req, &reply)
	return reply.HealthChecks, reply.Index, err
}

// remoteTargetExists reports whether the other node exists, and has the service if the alias names one.
func (c *alias) remoteTargetExists(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, networkTimeout)
	defer cancel()
	req := wire.NodeSpecificRequest{Datacenter: c.opts.Datacenter, Node: c.node}
	req.AllowStale, req.Token = true, c.token
	var reply wire.IndexedNodeServices
	if err := c.opts.RPC.Call(ctx, wire.MethodCatalogNodeServices, &req, &reply); err != nil || reply.NodeServices == nil {
		return false, err
	}
	for other := range reply.NodeServices.Services {
		if wire.SameName(other, c.service) {
			return true, nil
		}
	}
	return c.service == "", nil
}

// judge returns the worst status among the relevant checks in list. If the service or the node has no checks, judge calls
// targetExists, and a target that does not exist is critical.
func (c *alias) judge(list []*wire.HealthCheck, targetExists func() bool) (status, output string) {
	status = wire.HealthPassing
	targetHasCheck := false // the target is the service if the alias names one, and otherwise the node
	for _, hc := range c.relevantChecks(list) {
		targetHasCheck = targetHasCheck || c.service == "" || c.isOfService(hc)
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
	isGone := !targetHasCheck && !targetExists()
	switch {
	case isGone && c.service == "":
		return wire.HealthCritical, fmt.Sprintf("Node %s could not be found, or the token of this check may not read it", c.node)
	case isGone:
		return wire.HealthCritical, fmt.Sprintf("Service %s could not be found on node %s", c.service, cmp.Or(c.node, c.opts.Node))
	case status != wire.HealthPassing:
		return status, output
	case !targetHasCheck:
		return status, "No checks found."
	}
	return status, "All checks passing."
}

// relevantChecks returns the checks of the aliased service and the node-level checks, sorted by ID. It leaves out this check itself.
// It also leaves out node-level alias checks, because two of them would follow each other and stay critical forever.
func (c *alias) relevantChecks(list []*wire.HealthCheck) []*wire.HealthCheck {
	list = slices.DeleteFunc(slices.Clone(list), func(hc *wire.HealthCheck) bool {
		isThisCheck := wire.SameName(hc.Node, c.opts.Node) && hc.CheckID == c.id
		judgesNode := hc.ServiceID == "" && hc.Type != KindAlias
		isRelevant := c.isOfService(hc) || judgesNode
		return isThisCheck || !isRelevant
	})
	slices.SortFunc(list, func(a, b *wire.HealthCheck) int { return strings.Compare(a.CheckID, b.CheckID) })
	return list
}

// isOfService reports whether the alias names a service, and hc belongs to that service.
func (c *alias) isOfService(hc *wire.HealthCheck) bool {
	return c.service != "" && wire.SameName(hc.ServiceID, c.service)
}

package limits

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"lictor/internal/limit"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file checks that a limit says so when it refuses: in the metric limit.refused, and in "lictor health".

// metricsForTrials is the telemetry block of each agent. Only the counters for Prometheus are never reset.
var metricsForTrials = object{"prometheus_retention_time": "1h", "disable_hostname": true}

// refusalCounts has the value of limit.refused at each agent, for one limit.
type refusalCounts map[*harness.Agent]int

// anyLimit matches the names of all limits.
const anyLimit = `\w+`

func (c *cluster) countRefusals(name limit.Name) refusalCounts {
	counts := refusalCounts{}
	for _, a := range c.agents() {
		if n := c.metric(a, `consul_limit_refused\{limit="`+string(name)+`"\}`); n > 0 {
			counts[a] = n
		}
	}
	return counts
}

// metric returns the sum of an agent's series that match a regular expression.
func (c *cluster) metric(a *harness.Agent, series string) (sum int) {
	metrics, err := a.Get("/v1/agent/metrics?format=prometheus&token=" + rootToken)
	harness.Must(c.t, err)
	for _, match := range regexp.MustCompile(`(?m)^`+series+` (\d+)$`).FindAllSubmatch(metrics, -1) {
		n, _ := strconv.Atoi(string(match[1]))
		sum += n
	}
	return sum
}

// agents returns all running agents, also those that are a cluster of their own.
func (c *cluster) agents() []*harness.Agent { return append(c.Running(), c.apart...) }

// awaitReport waits for checkReported. A caller can see a refusal first: a server closes a connection, and then counts it.
func (c *cluster) awaitReport(name limit.Name, before refusalCounts) error {
	return harness.Poll("the report", func() error { return c.checkReported(name, before) })
}

// checkReported returns an error unless an agent has counted a refusal since before, and names the limit in its health.
func (c *cluster) checkReported(name limit.Name, before refusalCounts) error {
	for a, count := range c.countRefusals(name) {
		if count == before[a] {
			continue
		}
		response, err := a.Get("/v1/health/failing?explain&token=" + rootToken)
		harness.Must(c.t, err)
		var health struct{ Problems, Notices wire.Problems }
		harness.Must(c.t, json.Unmarshal(response, &health))
		namesLimit := func(p wire.Problem) bool {
			isOneOfMany := p.Limit != "" && p.More // a list has room for ten, and the trials meet more limits within seconds
			return p.Limit == string(name) && p.Node == a.Name || isOneOfMany
		}
		if !slices.ContainsFunc(slices.Concat(health.Problems, health.Notices), namesLimit) {
			return fmt.Errorf("the health of %s does not name the limit %s: %+v", a.Name, name, health)
		}
		return nil
	}
	return fmt.Errorf("no agent has counted a refusal by the limit %s", name)
}

// checkNotRetried returns an error if an agent has counted more refusals since before than one request causes. Retries would only
// delay the error.
func (c *cluster) checkNotRetried(name limit.Name, before refusalCounts) error {
	most := 1
	if name == limit.GossipKeys {
		most = 2 // a server refuses a key in its LAN pool and in its WAN pool
	}
	for a, count := range c.countRefusals(name) {
		if added := count - before[a]; added > most {
			return fmt.Errorf("%s has counted %d refusals by the limit %s for one request, want at most %d", a.Name, added, name, most)
		}
	}
	return nil
}

// isFromAnAgent reports whether a running agent has refused a trial, and not a command that reads a file.
func isFromAnAgent(refusal error) bool {
	_, overHTTP := errors.AsType[*harness.StatusError](refusal)
	_, overRPC := errors.AsType[rpc.RemoteError](refusal)
	return overHTTP || overRPC
}

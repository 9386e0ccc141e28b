// Package limits has the table of all limits that a user can meet (table_test.go). docs/reference/limits.md is generated from it, and
// its figures are read from the constants in the source. A constant that looks like a limit needs a row, or a line in
// testdata/unlisted.txt.
//
// For each figure, whole agents with a cap on their memory show these things:
//
//   - The largest input passes, on each path that reaches the limit.
//   - One more is refused without a retry, and the error names the limit. So do the metric limit.refused and "lictor health".
//   - What has passed can be read through a client, also after a restart of that client and after the restore of a snapshot.
//
// Where whole agents would take too long to reach a limit, the table names the test that covers it. test/hostile has the limits of
// gossip and of other messages that no user writes.
package limits

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"lictor/rpc"
	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(2)
	os.Exit(harness.Main(m))
}

// TestLimits has a server and a client with the default settings. It leaves out the slow trials.
func TestLimits(t *testing.T) {
	t.Parallel()
	c := startCluster(t, setup{memory: 192 << 20})
	c.tryTable()
	c.run("save, restore and read", c.checkStoredData)
}

// TestLimitsOnEveryPath adds the slow trials, a follower and another datacenter. It also sends the costliest texts, several at once.
// Meanwhile, other callers write over the same connections, and none of them may fail.
func TestLimitsOnEveryPath(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := startCluster(t, setup{memory: 256 << 20, everyPath: true, slow: true})
	stopWriters := c.startHonestWriters()
	defer stopWriters()
	c.tryTable()
	c.run("costly requests", c.tryCostlyRequests)
	stopWriters()
	c.checkConnectionsStayedOpen()
	c.run("save, restore and read", c.checkStoredData)
}

// TestRaisedLimits shows that no fixed limit refuses what the settings permit.
func TestRaisedLimits(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := startCluster(t, setup{memory: 512 << 20, raisedTo: 5 << 20})
	c.tryTable()
	c.run("save, restore and read", c.checkStoredData)
}

// A trial sends an input of the size n on one path, and returns the refusal.
type trial func(n int) error

// paths has the trials of one figure, by the names of their paths.
type paths map[string]trial

// tryTable tries each figure that applies to the cluster.
func (c *cluster) tryTable() {
	for _, subject := range table {
		for _, row := range subject.rows {
			for _, f := range row.figures {
				if n, applies := f.valueIn(c); applies {
					c.run(row.name+" "+f.format(n), func() { c.tryFigure(row, f, n) })
				}
			}
		}
	}
}

func (c *cluster) tryFigure(row row, f figure, n int) {
	trials, storedBefore := f.trials(c), len(c.stored)
	if len(trials) == 0 { // TestLimitsOnEveryPath has them
		return
	}
	for _, path := range slices.Sorted(maps.Keys(trials)) {
		if err := c.try(row, f, n, trials[path]); err != nil {
			c.t.Errorf("%s: %.500s", path, err)
		}
	}
	if stored := len(c.stored) - storedBefore; f.isStored != (stored > 0) && !c.t.Failed() {
		c.t.Errorf("the table says isStored = %v, and the trials read back %d objects", f.isStored, stored)
	}
}

// valueIn returns the figure for the settings of a cluster, and whether that cluster tries it.
func (f figure) valueIn(c *cluster) (n int, applies bool) {
	switch {
	case f.trials == nil:
		return 0, false
	case c.raisedTo == 0:
		return f.value(c.t), !f.needsRaisedLimits
	case f.isRaised:
		return c.raisedTo, true
	}
	return f.value(c.t), f.needsRaisedLimits
}

// try runs a trial with the size n, which must pass, and with the next size, which must not.
func (c *cluster) try(row row, f figure, n int, send trial) error {
	if err := send(n); err != nil {
		return fmt.Errorf("%d is refused: %w", n, err)
	}
	refusals := c.countRefusals(row.id)
	err := send(n + 1)
	status := regexp.MustCompile(`^[45]\d\d\b`).FindString(row.above)
	answer, overHTTP := errors.AsType[*harness.StatusError](err)
	switch {
	case errors.Is(err, errCut) && f.isCut && row.id == "":
		return nil
	case errors.Is(err, errCut) && f.isCut:
		return c.awaitReport(row.id, refusals)
	case !isRefusal(err):
		return fmt.Errorf("%d gives %v, want a refusal", n+1, err)
	case overHTTP && status != "" && strconv.Itoa(answer.Code) != status:
		return fmt.Errorf("%d gives %v, want the status %s", n+1, err, status)
	case !f.isNamedIn(err.Error(), n):
		return fmt.Errorf("the refusal does not name the limit of %s: %v", f.format(n), err)
	case isFromAnAgent(err):
		return errors.Join(c.awaitReport(row.id, refusals), c.checkNotRetried(row.id, refusals))
	}
	return nil
}

// errCut is the result of a trial whose input was accepted in part.
var errCut = errors.New("it is cut")

// isRefusal reports whether err is an answer, and not the end of a connection.
func isRefusal(err error) bool {
	return err != nil && !rpc.Lost(err) && !regexp.MustCompile(`closed the connection|EOF|no answer in time`).MatchString(err.Error())
}

// isNamedIn reports whether a message names the limit n.
func (f figure) isNamedIn(message string, n int) bool {
	forms := []string{strconv.Itoa(n), f.format(n)}
	if f.inMessage != "" {
		forms = []string{f.inMessage}
	}
	return regexp.MustCompile(`\b(` + strings.Join(forms, "|") + `)\b`).MatchString(message)
}

// tryCostlyRequests sends each of costlyRequests four times at once.
func (c *cluster) tryCostlyRequests() {
	for name, send := range c.costlyRequests() {
		var callers sync.WaitGroup
		for range 4 {
			callers.Go(func() {
				if err := send(); !isRefusal(err) {
					c.t.Errorf("%s: %.300v, want a refusal", name, err)
				}
			})
		}
		callers.Wait()
	}
}

// checkConnectionsStayedOpen fails the test if a server has closed a connection that several callers share.
func (c *cluster) checkConnectionsStayedOpen() {
	for _, server := range []*harness.Agent{c.leader, c.follower, c.remote} {
		if line := regexp.MustCompile(`.*WARN.* (connection|stream) closed.*`).FindString(server.Log().String()); line != "" {
			c.t.Errorf("%s has closed a connection, want all to stay open: %s", server.Name, line)
		}
	}
}

package takeover

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"lictor/command/cli"
	"lictor/command/takeover/rehearsal"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
)

// rehearse is "takeover -rehearse". It returns the exit status.
func (t *takeover) rehearse(ctx context.Context) int {
	if t.c.Err != nil {
		return t.in.Fail("%s", t.c.Err)
	}
	progress := func(text string) { t.say("%s", text) }
	if t.json {
		progress = func(string) {}
	}
	// Reuse connections, or a server would get a new one for each of thousands of requests.
	t.c.ReuseConnections(rehearsal.Parallel)
	report, err := rehearsal.Run(ctx, rehearsal.API(t.c.RawAPI()), t.options, progress)
	var servers []takeoverServer
	if err == nil {
		servers, err = t.settledServers(ctx)
	}
	if ctx.Err() != nil {
		return t.in.Fail("Interrupted. Nothing was changed, and nothing is left on this machine.")
	}
	if err != nil {
		return t.in.Fail("Error in the rehearsal: %s", t.explain(err))
	}
	for _, err := range []error{checkVersions(servers), t.findObstacle(servers)} {
		if err != nil {
			report.InTheWay = append(report.InTheWay, err.Error())
		}
	}
	// Print the report first, also if the rehearsal has not passed.
	if !t.json {
		t.tellRehearsal(report)
		t.findAutoConfig()
		t.tellOrder()
	} else if status := t.in.PrintJSON(report, 2); status != 0 {
		return status
	}
	if slices.ContainsFunc(report.Objects, func(c rehearsal.Count) bool { return c.Hidden > 0 }) {
		return t.in.Fail("This token cannot read everything, so the rehearsal is incomplete. Use a token that has only the " +
			"global-management policy.")
	}
	if !report.Passed() {
		return 2
	}
	return 0
}

// maxDifferences is how many differences of one kind of objects are printed on a terminal. Pipes, files and -json get all.
const maxDifferences = 20

func (t *takeover) tellRehearsal(r *rehearsal.Report) {
	if s := r.Snapshot; s.Index > 0 {
		restore := time.Duration(s.RestoreSeconds * float64(time.Second)).Round(time.Millisecond)
		t.say("\nThe snapshot is %s, up to index %d. Lictor restored it in %s. The cluster and Lictor each answered %s:\n",
			cli.ByteText(int(s.Bytes)), s.Index, restore, plural.Count(r.Questions, "question"))
		t.in.UI.Output(countsText(r.Objects))
	}
	if len(r.Differences) > 0 {
		t.in.UI.Output("\n" + differencesText(r.Differences, t.in.Env.Terminal()))
	}
	t.say("")
	t.tellSettings(r)
	for _, what := range r.Kept {
		t.say("Lictor keeps %s, but does not use them: only service proxies need them.", what)
	}
	if len(r.InTheWay) > 0 {
		t.say("This would stop a takeover:")
	}
	for _, what := range r.InTheWay {
		t.say("  %s", cli.Escape(what))
	}
	switch {
	case len(r.Differences) > 0:
		t.say("Lictor would respond differently in %s. Nothing was changed.", plural.Count(len(r.Differences), "place"))
	case r.Passed():
		t.say("Lictor returns the same responses. Nothing was changed. To take over the cluster, run: %s takeover", cli.Program)
	default:
		t.say("Nothing was changed.")
	}
}

// countsText returns the table of results by kind. The columns for objects that were not compared appear only if there are
// such objects.
func countsText(counts []rehearsal.Count) string {
	anyChanging := slices.ContainsFunc(counts, func(c rehearsal.Count) bool { return c.Changing > 0 })
	anyHidden := slices.ContainsFunc(counts, func(c rehearsal.Count) bool { return c.Hidden > 0 })
	var rows [][]string
	add := func(row []string, changingCell, hiddenCell string) {
		if anyChanging {
			row = append(row, changingCell)
		}
		if anyHidden {
			row = append(row, hiddenCell)
		}
		rows = append(rows, row)
	}
	add([]string{"Kind", "Same", "Different"}, "Changed too often to compare", "Hidden from the token")
	for _, c := range counts {
		add([]string{c.Kind, strconv.Itoa(c.Same), strconv.Itoa(c.Different)}, strconv.Itoa(c.Changing), strconv.Itoa(c.Hidden))
	}
	return cli.Table(rows)
}

func differencesText(all []rehearsal.Difference, term cli.Terminal) string {
	rows, seen := [][]string{{"Kind", "Object", "Field", "Cluster", "Lictor"}}, map[string]int{}
	notOnTerminal := term.Width == 0
	for _, d := range all {
		seen[d.Kind]++
		if seen[d.Kind] <= maxDifferences || notOnTerminal {
			rows = append(rows, []string{d.Kind, d.Object, d.Field, d.Cluster, d.Lictor})
		}
	}
	text := cli.Table(rows)
	if more := len(all) - (len(rows) - 1); more > 0 {
		text += fmt.Sprintf("\n... and %d more: use -json to show them", more)
	}
	return text
}

// settledServers returns the servers as soon as the first one could be stopped, or else after maxDowntime. Just after an election,
// Autopilot calls no server healthy, and that must not fail a rehearsal.
func (t *takeover) settledServers(ctx context.Context) ([]takeoverServer, error) {
	for begun := time.Now(); ; {
		servers, err := t.servers()
		if err != nil || t.findObstacle(servers) == nil || time.Since(begun) > maxDowntime || !sleep.For(ctx, time.Second) {
			return servers, err
		}
	}
}

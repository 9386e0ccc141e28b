package command

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"lictor/command/rehearsal"
	"lictor/plural"
)

// rehearse is "takeover -rehearse". It returns the exit status.
func (t *takeover) rehearse(ctx context.Context) int {
	if t.c.err != nil {
		return t.in.fail("%s", t.c.err)
	}
	progress := func(text string) { t.say("%s", text) }
	if t.json {
		progress = func(string) {}
	}
	// A server must not see a new connection for each of thousands of questions.
	t.c.transport.DisableKeepAlives, t.c.transport.MaxIdleConnsPerHost = false, rehearsal.Parallel
	report, err := rehearsal.Run(ctx, t.c.plainAPI(), progress)
	var servers []takeoverServer
	if err == nil {
		servers, err = t.servers()
	}
	if ctx.Err() != nil {
		return t.in.fail("Interrupted. Nothing was changed, and nothing is left on this machine.")
	}
	if err != nil {
		return t.in.fail("Error in the rehearsal: %s", t.explain(err))
	}
	for _, err := range []error{tooOld(servers), t.inTheWay(servers)} {
		if err != nil {
			report.InTheWay = append(report.InTheWay, err.Error())
		}
	}
	if !t.json {
		t.tellRehearsal(report)
	} else if status := t.in.printJSON(report, 2); status != 0 {
		return status
	}
	if slices.ContainsFunc(report.Objects, func(c rehearsal.Count) bool { return c.Hidden > 0 }) {
		return t.in.fail("The cluster does not show everything to this token, so the rehearsal is not complete. Use a token that has the policy global-management, and no other one.")
	}
	if !report.Passed() {
		return 2
	}
	return 0
}

// plainAPI returns the address and the credentials of the API, for requests whose answers the API module cannot read.
func (h *httpClient) plainAPI() rehearsal.API {
	request := http.Request{Header: http.Header{}}
	if h.conf.Token != "" {
		request.Header.Set("X-Consul-Token", h.conf.Token)
	}
	if auth := h.conf.HttpAuth; auth != nil {
		request.SetBasicAuth(auth.Username, auth.Password)
	}
	return rehearsal.API{Client: h.conf.HttpClient, URL: url.URL{Scheme: h.conf.Scheme, Host: h.conf.Address, Path: h.conf.PathPrefix}, Header: request.Header}
}

// maxDifferences is how many differences of one kind of objects are printed. -json has all.
const maxDifferences = 20

func (t *takeover) tellRehearsal(r *rehearsal.Report) {
	if s := r.Snapshot; s.Index > 0 {
		restore := time.Duration(s.RestoreSeconds * float64(time.Second)).Round(time.Millisecond)
		t.say("\nThe snapshot has %s, up to index %d. Lictor restored it in %s. The cluster and Lictor each got %s:\n", byteText(int(s.Bytes)), s.Index, restore, plural.Count(r.Questions, "question"))
		t.in.ui.Output(countsText(r.Objects))
	}
	if len(r.Differences) > 0 {
		t.in.ui.Output("\n" + differencesText(r.Differences, t.in.env.terminal()))
	}
	t.say("")
	for _, what := range r.NotAsked {
		t.say("Not compared: %s.", clean(what))
	}
	for _, what := range r.Kept {
		t.say("Lictor keeps %s, and does not use them: only service proxies need them.", what)
	}
	if len(r.InTheWay) > 0 {
		t.say("This would stop a takeover:")
	}
	for _, what := range r.InTheWay {
		t.say("  %s", clean(what))
	}
	switch {
	case len(r.Differences) > 0:
		t.say("Lictor would answer differently in %s. Nothing was changed.", plural.Count(len(r.Differences), "place"))
	case r.Passed():
		t.say("Lictor gives the same answers. Nothing was changed. To take the cluster over, run: %s takeover", program)
	default:
		t.say("Nothing was changed.")
	}
}

// countsText is the table of how the objects compare. Objects that were not compared have a column only if there are some.
func countsText(counts []rehearsal.Count) string {
	changing := slices.ContainsFunc(counts, func(c rehearsal.Count) bool { return c.Changing > 0 })
	hidden := slices.ContainsFunc(counts, func(c rehearsal.Count) bool { return c.Hidden > 0 })
	var rows [][]string
	add := func(always []string, ifChanging, ifHidden string) {
		if changing {
			always = append(always, ifChanging)
		}
		if hidden {
			always = append(always, ifHidden)
		}
		rows = append(rows, always)
	}
	add([]string{"Kind", "Same", "Different"}, "Changed too often to compare", "Hidden from the token")
	for _, c := range counts {
		add([]string{c.Kind, strconv.Itoa(c.Same), strconv.Itoa(c.Different)}, strconv.Itoa(c.Changing), strconv.Itoa(c.Hidden))
	}
	return table(rows)
}

func differencesText(all []rehearsal.Difference, term terminal) string {
	rows, seen := [][]string{{"Kind", "Object", "Field", "Cluster", "Lictor"}}, map[string]int{}
	for _, d := range all {
		if seen[d.Kind]++; seen[d.Kind] <= maxDifferences || term.width == 0 {
			rows = append(rows, []string{d.Kind, d.Object, d.Field, d.Cluster, d.Lictor})
		}
	}
	text := table(rows)
	if more := len(all) - (len(rows) - 1); more > 0 {
		text += fmt.Sprintf("\n... and %d more, which -json shows", more)
	}
	return text
}

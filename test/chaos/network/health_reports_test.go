//go:build linux && network

package network

import (
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"lictor/test/harness"
)

// This file asks agents about the health of their cluster, and judges the answers.

// liveAgents returns the members that run.
func (c *cluster) liveAgents() []*harness.Agent {
	return slices.DeleteFunc(without(c.Agents(), c.evicted), (*harness.Agent).Exited)
}

// content returns an error unless lictor health has the exit status 0 on each agent, and no server's gauge has a critical problem.
func (c *cluster) content() error {
	for _, a := range c.liveAgents() {
		if _, err := c.lictor(a, "health"); err != nil {
			return err
		}
	}
	s, err := scrape(c.liveAgents()...)
	if problems := s.problems("severity", "critical"); len(problems) > 0 {
		return fmt.Errorf("the gauge has %v", problems)
	}
	return err
}

func (c *cluster) complains(a *harness.Agent) error {
	if out, err := c.lictor(a, "health"); err == nil {
		return fmt.Errorf("lictor health on %s has the exit status 0:\n%s", a.Name, out)
	}
	return nil
}

// undamaged returns an error if lictor encryption status, which asks all agents, says that something is broken.
func (c *cluster) undamaged() error {
	r, err := c.liveAgents()[0].CLIOnMachineWith(c.env, "encryption", "status", "-json")
	var status struct{ Verdict *struct{ Damage []any } }
	if err != nil || json.Unmarshal([]byte(r.Stdout), &status) != nil || status.Verdict == nil {
		return fmt.Errorf("lictor encryption status: %v: %+v", err, r)
	}
	if len(status.Verdict.Damage) > 0 {
		return fmt.Errorf("lictor encryption status reports %v", status.Verdict.Damage)
	}
	return nil
}

// problem is an entry of lictor health -json, as another program reads it.
type problem struct {
	Kind, Node, Datacenter, Since, Severity, Text, Advice string
	Others                                                []string
}

// failedNode stands for an entry of Nodes. A client that gossip has as failed is such an entry, and no problem.
const failedNode = "(node)"

// awaitReport waits until an agent names the fault in each way of asking. It returns the kind, and how long lictor health has needed.
func (b breakage) awaitReport(c *cluster, asked, concerned *harness.Agent, begun time.Time) (kind, took string) {
	took = c.inTime("lictor health on "+asked.Name+" to name the fault of "+concerned.Name, begun, func() error {
		p, err := b.reported(c, asked, concerned)
		kind = p.Kind
		return err
	})
	hasText, answers := kind != "" && kind != failedNode, asked != concerned || !b.is(closedAPI|refusesAll)
	if hasText && answers {
		c.eventually(asked.Name+" to show the same text everywhere", func() error {
			p, err := b.reported(c, asked, concerned)
			if err != nil {
				return err
			}
			return c.shows(asked, p)
		})
	}
	return kind, took
}

// reported returns the problem with which lictor health on an agent names the fault.
func (b breakage) reported(c *cluster, asked, concerned *harness.Agent) (problem, error) {
	r, err := asked.CLIOnMachineWith(c.env, "health", "-json")
	if err != nil {
		return problem{}, err
	}
	wrong := func(what string) (problem, error) {
		return problem{}, fmt.Errorf("%s. The exit status is %d:\n%s%s", what, r.Code, r.Stdout, r.Stderr)
	}
	if asked == concerned && b.is(refusesAll) && r.Code == 1 && strings.Contains(r.Stderr, b.kinds) {
		return problem{Kind: b.kinds}, nil
	}
	var report struct{ Problems, Notices, Nodes []problem }
	if json.Unmarshal([]byte(r.Stdout), &report) != nil {
		return wrong("it prints no report")
	}
	if (r.Code == 0) != b.is(onlyNotice) {
		return wrong("it ends wrongly")
	}
	if b.kinds == failedNode && slices.ContainsFunc(report.Nodes, func(n problem) bool { return n.Node == concerned.Name }) {
		return problem{Kind: failedNode}, nil
	}
	list, severity := report.Problems, "critical"
	if b.is(onlyNotice) {
		list, severity = report.Notices, "notice"
	}
	i := slices.IndexFunc(list, func(p problem) bool { return b.isNamedBy(p, asked, concerned) })
	if i < 0 {
		return wrong(fmt.Sprintf("it has none of the kinds %q at that place", b.kinds))
	}
	if p := list[i]; p.Severity != severity || p.Since == "" || p.Text == "" || p.Advice == "" {
		return wrong("the problem lacks its severity, beginning, text or advice")
	}
	return list[i], nil
}

func (b breakage) isNamedBy(p problem, asked, concerned *harness.Agent) bool {
	switch {
	case asked == concerned && slices.Contains(strings.Fields(b.ownKinds), p.Kind):
		return true
	case !slices.Contains(strings.Fields(b.kinds), p.Kind):
		return false
	case b.is(betweenSites):
		return p.Datacenter == otherDatacenter(asked)
	}
	return b.is(everywhere) || p.Node == concerned.Name || slices.Contains(p.Others, concerned.Name)
}

var (
	timestamp = regexp.MustCompile(`[\d-]{10}T[\d:]{8}Z`)
	htmlTag   = regexp.MustCompile(`<[^>]*>`)
)

// notesOfMembers returns the notes of lictor members. A client agent asks the servers for them only if the output is a terminal.
func (c *cluster) notesOfMembers(a *harness.Agent) (string, error) {
	if a.Server {
		r, err := a.CLIOnMachineWith(c.env, "members")
		return r.Stderr, err
	}
	onMachine := []string{"ip", "netns", "exec", a.Link().Namespace, "env", "-i", "TERM=xterm", "PATH=" + c.BinDir() + ":" + os.Getenv("PATH")}
	return run("", slices.Concat(onMachine, c.env, []string{"script", "-qc", "stty cols 500 rows 100; lictor members", os.DevNull})...)
}

// shows returns an error unless lictor health, the front page and the notes below lictor members have the text of a problem.
func (c *cluster) shows(a *harness.Agent, p problem) error {
	// Each place has its own way to show a time, and a heading has no full stop.
	want := regexp.MustCompile(timestamp.ReplaceAllString(regexp.QuoteMeta(strings.TrimSuffix(p.Text, ".")), ".{1,40}"))
	has := func(where, text string, err error) error {
		if text = strings.Join(strings.Fields(text), " "); !want.MatchString(text) {
			return errors.Join(fmt.Errorf("%s lacks %q: %s", where, p.Text, text), err)
		}
		return nil
	}
	health, healthErr := a.CLIOnMachineWith(c.env, "health")
	members, membersErr := c.notesOfMembers(a)
	membersErr = has("lictor members", members, membersErr)
	ownRefusal := regexp.MustCompile(`(?m)^` + p.Node + `: (gossip|rpc) with \S+ failed`)
	if p.Kind == "refused" && ownRefusal.MatchString(members) { // this line has more details, and stands in place of the text
		membersErr = nil
	}
	page, pageErr := a.Get("/ui/")
	return errors.Join(
		has("lictor health", health.Stdout, healthErr),
		membersErr,
		has("the front page", html.UnescapeString(htmlTag.ReplaceAllString(string(page), "")), pageErr),
	)
}

// alerts returns an error unless the gauge of a healthy server has the fault, and the metrics of the servers make a rule fire.
func (b breakage) alerts(c *cluster, server *harness.Agent) error {
	s, err := scrape(server)
	if err != nil {
		return err
	}
	kinds := strings.Fields(b.kinds)
	if b.kinds != failedNode && !slices.ContainsFunc(kinds, func(kind string) bool { return len(s.problems("kind", kind)) > 0 }) {
		return fmt.Errorf("the gauge of %s has only %v", server.Name, s.problems("job", "lictor"))
	}
	if s, err = scrape(c.liveAgents()...); err != nil {
		return err
	}
	if b.alert != "" {
		return c.fires(s, fmt.Sprintf("alertname=%q", b.alert))
	}
	return c.fires(s, fmt.Sprintf("kind=~%q", strings.Join(kinds, "|")))
}

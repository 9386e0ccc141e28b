package test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

const (
	alertsFile    = "../docs/monitoring/alerts.yml"
	dashboardFile = "../docs/monitoring/dashboard.json"
)

// The alert rules and the dashboard use only metrics and labels that agents serve, and the guide names each alert.
func TestMonitoringFiles(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../docs/guides/monitoring.md")
	must(t, err)
	alerts := alertQueries(t)
	for _, q := range alerts {
		if !strings.Contains(string(guide), "| `"+q.name+"` |") {
			t.Errorf("monitoring.md does not describe the alert %s", q.name)
		}
	}

	c := cluster(t)
	for _, name := range []string{"s1", "s2", "s3"} {
		c.AddServer(name).Set(keys{"bootstrap_expect": 3})
	}
	must(t, c.Strict(newCA(t, "CA"), keys{
		"telemetry": keys{"prometheus_retention_time": "10m"}, "performance": quickElections["performance"],
		"acl": keys{"enabled": true, "default_policy": "allow"},
	}))
	must(t, c.StartAll())
	leader := leaderOf(t, c)
	waitVoters(t, leader, 3)
	servers := c.Agents()
	servers[(slices.Index(servers, leader)+1)%len(servers)].Kill() // some metrics exist only then
	queries := append(alerts, dashboardQueries(t)...)
	poll(t, "the metrics of the rules and the dashboard", func() error {
		served, err := scrape(leader)
		for _, q := range queries {
			err = errors.Join(err, q.check(served))
		}
		return err
	})
}

// promQuery is an expression in PromQL.
type promQuery struct {
	name, expr string
	text       string // what people read about a result, with templates for its labels
}

func alertQueries(t *testing.T) (all []promQuery) {
	b, err := os.ReadFile(alertsFile)
	must(t, err)
	rule := regexp.MustCompile(`^(\w+)\n +expr: ([^|>].*)\n`)
	for _, text := range strings.Split(string(b), "- alert: ")[1:] {
		m := rule.FindStringSubmatch(text)
		if m == nil {
			t.Fatalf("a rule must have its expression in its second line:\n%s", text)
		}
		all = append(all, promQuery{m[1], m[2], text})
	}
	if len(all) == 0 {
		t.Fatal("there are no rules")
	}
	return all
}

func dashboardQueries(t *testing.T) (all []promQuery) {
	b, err := os.ReadFile(dashboardFile)
	must(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	must(t, json.Unmarshal(b, &dashboard))
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			all = append(all, promQuery{p.Title, target.Expr, target.LegendFormat})
		}
	}
	if len(all) == 0 {
		t.Fatal("the dashboard has no queries")
	}
	return all
}

var (
	// selector finds a metric with its labels, in a query and in a scrape. In a query, each has the label job.
	selector     = regexp.MustCompile(`(\w+)\{([^}]*)\}`)
	labelMatcher = regexp.MustCompile(`(\w+)(=~?)"([^"]*)"`)
	grouping     = regexp.MustCompile(`\bby \(([^)]*)\)`)
	shownLabel   = regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`)
	bareMetric   = regexp.MustCompile(`\b(?:consul|process|go)_\w+(?:[^\w{]|$)`)
)

// scrape returns the labels of each series of each metric, as Prometheus has them with the job of the guide.
func scrape(a *harness.Agent) (map[string][]map[string]string, error) {
	b, err := a.Get("/v1/agent/metrics?format=prometheus")
	served := map[string][]map[string]string{}
	for line := range strings.Lines(string(b) + "up 1\n") {
		labels := map[string]string{"job": "lictor", "instance": a.IP, "datacenter": a.Datacenter}
		for _, m := range labelMatcher.FindAllStringSubmatch(line, -1) {
			labels[m[1]] = m[3]
		}
		name := line[:max(0, strings.IndexAny(line, "{ "))]
		served[name] = append(served[name], labels)
	}
	return served, err
}

// check returns an error if q names a metric, a label or the value of a label that is not served.
func (q promQuery) check(served map[string][]map[string]string) error {
	selectors := selector.FindAllStringSubmatch(q.expr, -1)
	if len(selectors) == 0 || bareMetric.MatchString(q.expr) {
		return fmt.Errorf("%s: each metric needs the label job", q.name)
	}
	var groups, shown []string
	for _, m := range grouping.FindAllStringSubmatch(q.expr, -1) {
		groups = append(groups, strings.Split(m[1], ", ")...)
	}
	for _, m := range shownLabel.FindAllStringSubmatch(q.text, -1) {
		if shown = append(shown, m[1]); groups != nil && !slices.Contains(groups, m[1]) {
			return fmt.Errorf("%s: the result has lost the label %s", q.name, m[1])
		}
	}
	for _, s := range selectors {
		has := func(label, value string) bool {
			return slices.ContainsFunc(served[s[1]], func(labels map[string]string) bool {
				return labels[label] != "" && (value == "" || labels[label] == value)
			})
		}
		for _, m := range labelMatcher.FindAllStringSubmatch(strings.ReplaceAll(s[2], "$datacenter", "dc1"), -1) {
			for value := range strings.SplitSeq(m[3], "|") {
				if !has(m[1], value) {
					return fmt.Errorf("%s: there is no %s{%s=%q}", q.name, s[1], m[1], value)
				}
			}
		}
		for _, label := range slices.Concat(groups, shown) {
			if !has(label, "") {
				return fmt.Errorf("%s: %s has no label %s", q.name, s[1], label)
			}
		}
	}
	return nil
}

package operations

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

const (
	alertsFile    = "../../docs/monitoring/alerts.yml"
	dashboardFile = "../../docs/monitoring/dashboard.json"
)

// The alert rules and the dashboard use only metrics and labels that agents serve, each alert says what to do, and the guide
// names the critical ones.
func TestMonitoringFiles(t *testing.T) {
	t.Parallel()
	guide, err := os.ReadFile("../../docs/guides/monitoring.md")
	harness.Must(t, err)
	alerts := alertQueries(t)
	for _, q := range alerts {
		if !strings.Contains(q.text, "description: ") {
			t.Errorf("the alert %s does not say what to do", q.name)
		}
		if strings.Contains(q.text, "severity: critical") && !strings.Contains(string(guide), "| `"+q.name+"` |") {
			t.Errorf("monitoring.md does not describe the alert %s", q.name)
		}
	}

	c := harness.NewChecked(t)
	for _, name := range []string{"s1", "s2", "s3"} {
		c.AddServer(name).Set(harness.Keys{"bootstrap_expect": 3})
	}
	harness.Must(t, c.Strict(harness.MustCA(t, "CA"), harness.Keys{
		"telemetry": harness.Keys{"prometheus_retention_time": "10m"}, "performance": harness.SteadyLeader["performance"],
		"acl": harness.Keys{"enabled": true, "default_policy": "allow"},
	}))
	harness.Must(t, c.StartAll())
	leader := harness.LeaderOf(t, c)
	harness.AwaitVoters(t, leader, 3)
	servers := c.Agents()
	servers[(slices.Index(servers, leader)+1)%len(servers)].Kill() // some metrics exist only then
	queries := append(alerts, dashboardQueries(t)...)
	harness.Await(t, "the metrics of the rules and the dashboard", func() error {
		harness.MakeLeader(t, leader) // on a busy machine, it may lose an election
		served, err := scrape(leader)
		if problems := served["consul_server_problem"]; len(problems) > 0 { // a kind has a series only while a server has that problem
			for kind := range wire.ProblemKinds {
				labels := maps.Clone(problems[0])
				labels["kind"] = string(kind)
				served["consul_server_problem"] = append(served["consul_server_problem"], labels)
			}
		}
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
	harness.Must(t, err)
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
	harness.Must(t, err)
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	harness.Must(t, json.Unmarshal(b, &dashboard))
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

// Prometheus fires an alert for each kind of problem and for writes that fail, and none for a problem that soon ends.
func TestAlertsFire(t *testing.T) {
	t.Parallel()
	var input []harness.Keys
	add := func(metric, labels string) { // the problem lasts on s1, and is brief on s2
		for server, values := range map[string]string{"s1": "1x12", "s2": "0x8 1x3"} {
			series := fmt.Sprintf(`%s{job="lictor", datacenter="dc1", instance=%[2]q, server=%[2]q, %[3]s}`, metric, server, labels)
			input = append(input, harness.Keys{"series": series, "values": values})
		}
	}
	kinds := map[wire.Severity]int{}
	for kind := range wire.ProblemKinds {
		if hasNoSeries := kind == wire.ProblemOverLimit; hasNoSeries {
			continue
		}
		kinds[kind.Severity()]++
		add("consul_server_problem", fmt.Sprintf("kind=%q", kind))
	}
	add("consul_server_writes_fail", "")
	input = append(input, harness.Keys{"series": `up{job="lictor", datacenter="dc2", instance="only"}`, "values": "0x12"}) // it does not start
	firing := harness.Keys{"expr": `count by (alertname, server) (ALERTS{alertstate="firing"})`, "eval_time": "3m",
		"exp_samples": []harness.Keys{
			{"labels": `{alertname="LictorServerProblem", server="s1"}`, "value": kinds[wire.SeverityCritical]},
			{"labels": `{alertname="LictorNotice"}`, "value": kinds[wire.SeverityNotice] - 1},
			{"labels": `{alertname="LictorRenewalOverdue"}`, "value": 1},
			{"labels": `{alertname="LictorWritesFail", server="s1"}`, "value": 1},
			{"labels": `{alertname="LictorServersDiffer", server="s1"}`, "value": 1}, // the servers have compared twice, so it fires at once
			{"labels": `{alertname="LictorServersDiffer", server="s2"}`, "value": 1},
			{"labels": `{alertname="LictorNoLeader"}`, "value": 1},
		}}
	testRules(t, "15s", input, firing)
}

// A certificate that its agent renews in time raises no alert, also if it is renewed only halfway through its lifetime.
func TestAlertsAboutCertificates(t *testing.T) {
	t.Parallel()
	var input []harness.Keys
	for instance, daysLeft := range map[string]string{"member": "28.2", "halfway": "11.9", "auto_encrypt": "1.2", "neglected": "9", "ending": "0.9"} {
		series := fmt.Sprintf(`consul_tls_certificate_days_left{job="lictor", datacenter="dc1", instance=%q, kind="rpc"}`, instance)
		input = append(input, harness.Keys{"series": series, "values": daysLeft + "+0x70"})
	}
	testRules(t, "1m", input, harness.Keys{
		"expr": `count by (alertname, instance) (ALERTS{alertstate="firing"})`, "eval_time": "65m",
		"exp_samples": []harness.Keys{
			{"labels": `{alertname="LictorCertificateNeedsRenewal", instance="neglected"}`, "value": 1},
			{"labels": `{alertname="LictorCertificateEnds", instance="ending"}`, "value": 1},
		},
	})
}

// testRules lets promtool evaluate the alert rules on the input series, and compare the result of an expression.
func testRules(t *testing.T, interval string, input []harness.Keys, expression harness.Keys) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		t.Skip("promtool is not installed")
	}
	rules, err := filepath.Abs(alertsFile)
	harness.Must(t, err)
	test := harness.Keys{"interval": interval, "input_series": input, "promql_expr_test": []harness.Keys{expression}}
	b, err := json.Marshal(harness.Keys{"rule_files": []string{rules}, "evaluation_interval": interval, "tests": []harness.Keys{test}})
	harness.Must(t, err)
	file := filepath.Join(t.TempDir(), "tests.yml")
	harness.Must(t, os.WriteFile(file, b, 0o600))
	if out, err := exec.Command(promtool, "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

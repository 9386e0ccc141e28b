//go:build linux && network

package network

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"lictor/test/harness"
)

const alertsFile = "../../../docs/monitoring/alerts.yml"

// samples has the value of each series, as Prometheus stores it with the job of the guide.
type samples map[string]string

var sampleLine = regexp.MustCompile(`(?m)^(\w+)(?:\{(.*)\})? (\S+)$`)

// scrape returns the metrics of those agents that are servers.
func scrape(agents ...*harness.Agent) (samples, error) {
	all := samples{}
	for _, a := range agents {
		if !a.Server {
			continue
		}
		text, err := a.Get("/v1/agent/metrics?format=prometheus")
		if err != nil {
			return nil, fmt.Errorf("the metrics of %s: %w", a.Name, err)
		}
		for _, m := range sampleLine.FindAllStringSubmatch(string(text)+"up 1\n", -1) {
			labels := strings.ReplaceAll(","+m[2], ",datacenter=", ",exported_datacenter=")
			all[fmt.Sprintf(`%s{job="lictor",instance=%q,datacenter=%q%s}`, m[1], a.Name, a.Datacenter, labels)] = m[3]
		}
	}
	return all, nil
}

// problems returns the series of the gauge of problems that are set, and have this label.
func (s samples) problems(label, value string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s)), func(series string) bool {
		isSet := strings.HasPrefix(series, "consul_server_problem{") && s[series] != "0"
		return !isSet || !strings.Contains(series, fmt.Sprintf("%s=%q", label, value))
	})
}

// fires returns an error unless an alert that fits the matcher fires, if the samples stay as they are.
func (c *cluster) fires(s samples, matcher string) error {
	const minutes = 61 // longer than any rule waits
	path, err := filepath.Abs(alertsFile)
	harness.Must(c.t, err)
	rules, err := os.ReadFile(path)
	harness.Must(c.t, err)
	var input []harness.Keys
	for series, value := range s {
		if metric, _, _ := strings.Cut(series, "{"); strings.Contains(string(rules), metric+"{") {
			input = append(input, harness.Keys{"series": series, "values": value + strings.Repeat(" "+value, minutes)})
		}
	}
	firing := harness.Keys{
		"expr": `group(ALERTS{alertstate="firing", ` + matcher + `})`, "eval_time": fmt.Sprint(minutes, "m"),
		"exp_samples": []harness.Keys{{"labels": "{}", "value": 1}},
	}
	test := harness.Keys{"interval": "1m", "input_series": input, "promql_expr_test": []harness.Keys{firing}}
	b, err := json.Marshal(harness.Keys{"rule_files": []string{path}, "tests": []harness.Keys{test}})
	harness.Must(c.t, err)
	file := filepath.Join(c.Dir, "alerts-test.yml")
	harness.Must(c.t, os.WriteFile(file, b, 0o600))
	_, err = run("", "promtool", "test", "rules", file)
	return err
}

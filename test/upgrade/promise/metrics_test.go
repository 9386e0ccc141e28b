package promise

import (
	"go/ast"
	"go/constant"
	"go/types"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/tools/go/types/typeutil"

	"lictor/test/harness"
)

var (
	series    = regexp.MustCompile(`(?m)^consul_(\w+)(?:\{(.*)\})? `)
	labelName = regexp.MustCompile(`(?:^|",)(\w+)="`)
)

// scrapedMetrics returns the metrics that an agent gives to Prometheus, and their labels.
func scrapedMetrics(t *testing.T, a *harness.Agent) facts {
	page, err := a.Get("/v1/agent/metrics?format=prometheus")
	harness.Must(t, err)
	found := facts{}
	for _, m := range series.FindAllStringSubmatch(string(page), -1) {
		found["metric "+m[1]] = true
		for _, label := range labelName.FindAllStringSubmatch(m[2], -1) {
			found["label "+label[1]+" of the metric "+m[1]] = true
		}
	}
	return found
}

// metricsInCode returns the keys that the code gives to the package metrics, with * for parts that are not constant. It finds the
// metrics of events that the tour does not cause.
func metricsInCode(_ *testing.T, r *release) facts {
	found := facts{}
	for _, p := range r.packages {
		for _, file := range p.Syntax {
			for n := range ast.Preorder(file) {
				if key := metricKey(p.TypesInfo, n); key != "" {
					found["metric key "+key] = true
				}
			}
		}
	}
	return found
}

// metricKey returns the key in a call such as metrics.IncrCounter([]string{"rpc", "request"}, 1), or "" if n is something else.
func metricKey(info *types.Info, n ast.Node) string {
	call, ok := n.(*ast.CallExpr)
	if !ok || len(call.Args) == 0 {
		return ""
	}
	callee := typeutil.StaticCallee(info, call)
	key, ok := call.Args[0].(*ast.CompositeLit)
	if !ok || callee == nil || callee.Pkg().Name() != "metrics" {
		return ""
	}
	var parts []string
	for _, part := range key.Elts {
		text := "*"
		if v := info.Types[part].Value; v != nil {
			text = constant.StringVal(v)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, ".")
}

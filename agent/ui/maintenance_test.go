package ui

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"lictor/rpc/wire"
)

// lacks reports what a page must not have.
func lacks(t *testing.T, w *httptest.ResponseRecorder, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if strings.Contains(w.Body.String(), text) {
			t.Errorf("the page has %q:\n%s", text, w.Body)
		}
	}
}

func TestMaintenanceIsNoOutage(t *testing.T) {
	// The agent and the service of the node are stopped for the work.
	const checks = `[{"Node":"c1","CheckID":"serfHealth","Name":"alive","Status":"critical"},{"Node":"c1","CheckID":"answers","ServiceID":"web","Status":"critical"},
		{"Node":"c1","CheckID":"_node_maintenance","Status":"critical","Notes":"new disk"}]`
	const node = `{"Node":"c1","Services":[{"ID":"web","Service":"web"}],"Checks":` + checks + `}`
	u, a := pagesOf(t, twoDatacenters())
	marked := strings.ReplaceAll(checks, `"Status"`, `"Maintenance":true,"Status"`) // as in every list of what fails
	a.answers["GET /v1/health/failing"] = `{"Nodes":[{"Node":"c1","Status":"critical","Checks":` + marked + `}],"Services":[{"Service":"web","Status":"critical","Instances":2,"Failing":1,"Checks":` + marked + `}]}`
	a.answers["GET /v1/internal/ui/nodes"], a.answers["GET /v1/internal/ui/node/c1"] = "["+node+"]", node
	a.answers["GET /v1/health/service/web"] = `[{"Node":{"Node":"c1"},"Service":{"ID":"web"},"Checks":` + checks + `}]`
	a.answers["GET /v1/internal/ui/services"] = `[{"Name":"web","InstanceCount":2,"InstancesPassing":1,"InstancesCritical":1,"InstancesMaintenance":1}]`
	for page, want := range map[string]string{
		"": "new disk", "nodes": "new disk", "nodes?status=planned": "new disk", "nodes/c1": "new disk", "services/web": "new disk",
		"services?status=planned": `data-label="in maintenance">1<`, "cluster": "1 node in maintenance",
	} {
		w := ask(u, near, "GET", page, nil, nil)
		wants(t, w, want, `planned"`)
		lacks(t, w, `class="bad"`, ` bad"`, "not healthy")
	}
}

// An answer has only some of the checks of a service. Maintenance of many nodes does not hide a failure of one.
func TestMaintenanceHidesNoOutage(t *testing.T) {
	var checks []*wire.HealthCheck
	for i := range 30 {
		node := fmt.Sprint("rack-", i)
		checks = append(checks, &wire.HealthCheck{Node: node, CheckID: "answers", ServiceID: "web", ServiceName: "web", Status: wire.HealthCritical},
			&wire.HealthCheck{Node: node, CheckID: wire.NodeMaint, Status: wire.HealthCritical, Notes: "new switch"})
	}
	checks = append(checks, &wire.HealthCheck{Node: "other", CheckID: "answers", ServiceID: "web", ServiceName: "web", Status: wire.HealthWarning, Output: "slow"})
	f := wire.NewFailing(checks, func(nodes []*wire.FailingNode) {
		for _, n := range nodes {
			n.SetServices([]string{"web"})
		}
	}, func(services []*wire.FailingService) {
		services[0].Instances, services[0].Failing, services[0].Maintenance = 40, 31, 30
	})
	answer, _ := json.Marshal(f)
	u, a := pagesOf(t, small())
	a.answers["GET /v1/health/failing"] = string(answer)
	w := ask(u, near, "GET", "", nil, nil)
	wants(t, w, "1 service is not healthy", `<span class="state fair">warning</span> 1 of 40 instances`, "and 30 in maintenance", "slow", "new switch")
	lacks(t, w, ` bad"`)
}

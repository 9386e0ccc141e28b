package random_test

import (
	"fmt"
	"maps"
	"slices"
)

// The kinds of steps that are counted by name.
const (
	waiting    = "wait"
	destroying = "destroy a session"
	rotating   = "register with a new token"
	reloading  = "reload"
	restarting = "restart"
)

// reportPrefix begins each output that a program reports to a TTL check.
const reportPrefix = "report"

var (
	apiServices = []string{"web1", "web1", "web2", "db2"}
	apiChecks   = []string{"disk", "queue"}
)

const fileService, fileCheck = "db1", "memory"

// improvise adds random calls until the history has n steps. It lets a TTL run out early, so that little is lost if a deadline is missed.
func (a *author) improvise(n int) {
	weighted := []struct {
		weight int
		call   func()
	}{
		{6, a.registerService}, {3, a.registerCheck}, {1, a.deregisterService}, {1, a.deregisterCheck},
		{7, a.report}, {1, a.changePage}, {2, a.maintainService}, {1, a.maintainNode},
		{5, a.createSession}, {3, a.useLock}, {1, a.destroyAnySession},
		{2, a.rotateAnyToken}, {3, a.reloadAnyFile}, {1, a.restartAgent},
	}
	var calls []func()
	for _, w := range weighted {
		calls = append(calls, slices.Repeat([]func(){w.call}, w.weight)...)
	}
	until := func(steps int) {
		for a.err == nil && len(a.played) < steps {
			pick(a.dice, calls...)()
		}
	}
	a.do(a.serviceStep("register a service", a.newService(aliasTarget), ""))
	until(n / 10)
	a.outlastTTL()
	until(n)
}

func putStep(kind, path string, body any) step {
	return step{Kind: kind, Call: "PUT " + path, Body: request{body: body}.text()}
}

func (a *author) has(kind, id string) bool { return a.view[viewKey(inAgent+kind, id)] != nil }

// serviceStep returns the registration of a service, with the token of its program.
func (a *author) serviceStep(kind string, s serviceDefinition, query string) step {
	a.services[s.id] = s
	call := putStep(kind, "/v1/agent/service/register"+query, registration(s.keys()))
	if n := a.tokens[s.id]; n != 0 {
		call.Token = secretID(n)
	}
	return call
}

func (a *author) checkStep(kind string, c checkDefinition) step {
	a.checks[c.id] = c
	return putStep(kind, "/v1/agent/check/register", registration(c.keys()))
}

const replaceChecks = "?replace-existing-checks=true"

func (a *author) registerService() {
	id := pick(a.dice, apiServices...)
	query := pick(a.dice, "", "", replaceChecks)
	switch old, known := a.services[id]; {
	case !known || !a.has(services, id):
		a.do(a.serviceStep("register a service", a.newService(id), query))
	case a.oneIn(3):
		a.do(a.serviceStep("register a service again", old, query))
	default:
		a.do(a.serviceStep("register a changed service", a.changedService(old), query))
	}
}

// registerCheck registers a standalone check. If the check exists, Consul 1.7 may send its initial status to the catalog for a moment. So no alias
// follows such a check, and its sessions are destroyed before it can be critical.
func (a *author) registerCheck() {
	id := pick(a.dice, apiChecks...)
	kind, c := "register a check again", a.checks[id]
	switch {
	case !a.has(checks, id):
		kind, c = "register a check", a.newCheck(id, false)
		c.id, c.service = id, pickName(a.dice, a.view.all(inAgent+services))
		if a.usesAliases && c.service == aliasTarget {
			return
		}
		if !a.usesAliases && a.oneIn(3) {
			c.service = ""
		}
	case a.oneIn(2):
		kind, c = "register a changed check", a.changedCheck(id, c)
	}
	if c.status == "" || c.status == critical {
		a.destroySessionsOf(id)
	}
	a.do(a.checkStep(kind, c))
}

func (a *author) deregisterService() {
	a.do(putStep("deregister a service", "/v1/agent/service/deregister/"+pick(a.dice, "web2", "db2", fileService), nil))
}

func (a *author) deregisterCheck() {
	if id := pickName(a.dice, a.view.all(inAgent+checks)); id != "" {
		a.dropCheck(id)
	}
}

func (a *author) dropCheck(id string) {
	a.do(putStep("deregister a check", "/v1/agent/check/deregister/"+id, nil))
}

func (a *author) report() {
	ids := a.checksWhere(func(check fact) bool { return check["Notes"] == longTTL })
	if len(ids) > 0 {
		a.do(a.reportStep(pick(a.dice, ids...), pick(a.dice, passing, passing, passing, warning, critical, critical)))
	}
}

// reportStep returns an update of a TTL check, in one of the two forms of the API.
func (a *author) reportStep(id, status string) step {
	const kind = "report to a TTL check"
	output := fmt.Sprint(reportPrefix, a.nextSerial())
	if a.oneIn(2) {
		return putStep(kind, "/v1/agent/check/update/"+id, object{"Status": status, "Output": output})
	}
	verb := map[string]string{passing: "pass", warning: "warn", critical: "fail"}[status]
	return putStep(kind, "/v1/agent/check/"+verb+"/"+id+"?note="+output, nil)
}

func (a *author) changePage() {
	a.do(step{Kind: "the page gets the status", Page: pick(a.dice, slices.Sorted(maps.Keys(pageStatuses))...)})
}

// maintenanceQuery mostly ends a maintenance, because little else can be seen while it lasts.
func (a *author) maintenanceQuery(checkID string) string {
	if isOn := a.has(checks, checkID); isOn == a.oneIn(5) {
		return fmt.Sprint("?enable=true&reason=work", a.nextSerial())
	}
	return "?enable=false"
}

func (a *author) maintainService() {
	if id := pickName(a.dice, a.view.all(inAgent+services)); id != "" {
		a.do(putStep("service maintenance", "/v1/agent/service/maintenance/"+id+a.maintenanceQuery("_service_maintenance:"+id), nil))
	}
}

func (a *author) maintainNode() {
	if !a.usesAliases {
		a.do(putStep("node maintenance", "/v1/agent/maintenance"+a.maintenanceQuery("_node_maintenance"), nil))
	}
}

// createSession leaves out aliases. They may or may not see a status that lasts only for a moment.
func (a *author) createSession() {
	anyStatus := a.oneIn(6)
	ids := a.checksWhere(func(check fact) bool { return check["Notes"] != alias && (anyStatus || check["Status"] != critical) })
	if len(ids) > 0 {
		a.do(a.sessionStep(pick(a.dice, ids...)))
	}
}

// sessionStep returns the creation of a session that is tied to a check, and named after it.
func (a *author) sessionStep(checkID string) step {
	return putStep("create a session", "/v1/session/create", object{
		"Name": checkID, "Checks": []string{"serfHealth", checkID}, "LockDelay": "0s", "Behavior": pick(a.dice, "release", "delete"),
	})
}

func (a *author) useLock() {
	if session := pickName(a.dice, a.view.all(sessions)); session != "" {
		verb := pick(a.dice, "acquire", "acquire", "acquire", "release")
		a.do(putStep(verb+" a lock", "/v1/kv/"+pick(a.dice, "leader", "job", "cron")+"?"+verb+"="+session, nil))
	}
}

func (a *author) destroyAnySession() {
	if session := pickName(a.dice, a.view.all(sessions)); session != "" {
		a.do(putStep(destroying, "/v1/session/destroy/"+session, nil))
	}
}

func (a *author) destroySessionsOf(checkID string) {
	all := a.view.all(sessions)
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if all[id]["Name"] == checkID {
			a.do(putStep(destroying, "/v1/session/destroy/"+id, nil))
		}
	}
}

func accessorID(n int) string { return fixedID(1000 + n) }
func secretID(n int) string   { return fixedID(2000 + n) }

// createToken gives the program of a service a new token.
func (a *author) createToken(s serviceDefinition) step {
	n := a.nextSerial()
	a.tokens[s.id] = n
	return putStep("create a token", "/v1/acl/token", object{
		"AccessorID": accessorID(n), "SecretID": secretID(n), "ServiceIdentities": []object{{"ServiceName": s.name()}},
	})
}

// rotateAnyToken registers a service again with a new token. It deletes the old token if no check can be left with it.
func (a *author) rotateAnyToken() {
	id := pickName(a.dice, a.services)
	if !a.has(services, id) {
		return
	}
	old, query := a.tokens[id], pick(a.dice, "", replaceChecks)
	a.do(a.createToken(a.services[id]))
	a.do(a.serviceStep(rotating, a.services[id], query))
	if old != 0 && query == replaceChecks {
		a.do(step{Kind: "delete a token", Call: "DELETE /v1/acl/token/" + accessorID(old)})
	}
}

func (a *author) reloadAnyFile() {
	switch f, n := &a.file, a.IntN(8); {
	case n < 2: // no change
	case n == 2:
		f.services, f.checks = some(a.dice, f.services...), some(a.dice, f.checks...)
	case n == 3 && !a.usesAliases:
		if len(f.checks) == 0 {
			f.checks = []checkDefinition{a.newCheck(fileCheck, false)}
			f.checks[0].id = fileCheck
		} else {
			f.checks[0] = a.changedCheck(fileCheck, f.checks[0])
		}
	default:
		if len(f.services) == 0 {
			f.services = []serviceDefinition{a.newService(fileService)}
		} else {
			f.services[0] = a.changedService(f.services[0])
		}
	}
	a.dropReportsBeforeReload()
	a.do(step{Kind: reloading, Reload: a.file.text()})
}

// dropReportsBeforeReload deregisters the standalone checks with a report that the reload would remove. Consul would keep the report, and give it
// to the next check with that ID.
func (a *author) dropReportsBeforeReload() {
	for _, id := range append([]string{fileCheck}, apiChecks...) {
		check := a.view[viewKey(inAgent+checks, id)]
		leavesFile := id == fileCheck && len(a.file.checks) == 0
		losesService := check["ServiceID"] == fileService && len(a.file.services) == 0
		if check["Output"] != "" && (leavesFile || losesService) {
			a.dropCheck(id)
		}
	}
}

// restartAgent restarts the client. Lictor keeps the status of each check, as the manual says. Consul keeps only the reports to TTL checks, and 1.7
// loses those of services from files. Its aliases sometimes stay critical. So restartAgent first removes all that would keep a trace of
// these differences.
func (a *author) restartAgent() {
	all := a.view.all(inAgent + checks)
	for _, id := range slices.Sorted(maps.Keys(all)) {
		switch kind := all[id]["Notes"]; {
		case kind == dormant, kind == alias, kind == longTTL && all[id]["ServiceID"] == fileService:
			a.dropCheck(id)
		case kind == longTTL && all[id]["Output"] == "":
			a.do(a.reportStep(id, passing))
		case kind != longTTL:
			a.destroySessionsOf(id)
		}
	}
	a.do(step{Kind: restarting, Restart: pick(a.dice, "crash", "crash", "stop", "stop", "leave")})
}

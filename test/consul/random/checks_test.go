package random_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

// TestChecks registers the same checks with both agents, for programs that are well or sick in many ways. The agents must give
// each check the same status.
func TestChecks(t *testing.T) {
	t.Parallel()
	c := &clinic{pair: newPair(t, object{"enable_script_checks": true}, checkReasons), programs: startPrograms(t)}
	c.rounds(2, func() {
		c.judgePrograms()
		c.judgeAliases()
		c.judgeCourses()
	})
	c.tally.need(t, "passing", 1.0/4)
	c.tally.need(t, "critical", 1.0/4)
}

// clinic is a pair whose agents run checks.
type clinic struct {
	*pair
	*programs
	discharged int // services whose checks were judged
}

// check is the definition of a check, without its ID.
type check struct {
	kind string
	body object
}

func (ch check) String() string { return request{body: ch.body}.text() }

// ample is the timeout of checks whose programs answer, and hasty that of those whose programs never do. So no result depends on
// the speed of the machine.
const ample, hasty = "2m", "100ms"

func periodic(kind string, body object) check {
	all := object{"Interval": "1s", "Timeout": ample}
	maps.Copy(all, body)
	return check{kind, all}
}

func (c *clinic) page() check {
	code := pick(c.dice, 200, 200, 200, 201, 204, 299, 300, 304, 400, 401, 404, 429, 429, 500, 503)
	path := pick(c.dice, fmt.Sprint("/status/", code), fmt.Sprint("/status/", code), pick(c.dice, "/large", "/short", "/not-gzip", "/early-hints", "/crash"))
	body := object{"HTTP": "http://" + c.plain + path, "Method": pick(c.dice, "", "", "GET", "HEAD", "POST")}
	if c.oneIn(4) {
		body["HTTP"], body["TLSSkipVerify"] = "https://"+c.secure+path, !c.oneIn(3)
	}
	return periodic("http", body)
}

// demandingPage returns a check of a page that looks at the request.
func (c *clinic) demandingPage() check {
	query := pick(c.dice, "method=PUT", "body=ping", "host=shop.test", "user=monitor", "X-Probe=1,2", "User-Agent=probe",
		"User-Agent=Consul+Health+Check", "Accept="+url.QueryEscape("text/plain, text/*, */*"))
	body := object{"HTTP": "http://" + pick(c.dice, "", "monitor:password@") + c.plain + "/needs?" + query}
	if !c.oneIn(3) {
		body["Method"], body["Body"] = pick(c.dice, "PUT", "PUT", "put"), "ping"
		body["Header"] = object{"Host": []string{"shop.test"}, "x-probe": []string{"1", "2"}, "User-Agent": []string{"probe"}}
	}
	return periodic("http with demands", body)
}

func (c *clinic) redirect() check {
	if c.oneIn(5) {
		return periodic("redirect", object{"HTTP": fmt.Sprint("http://", c.plain, "/hops/", pick(c.dice, 2, 9, 10, 11))})
	}
	to := pick(c.dice, "", "http://"+c.otherPort, "http://"+c.otherHost, "https://"+c.secure, "http://"+c.closed) +
		pick(c.dice, "/status/200", "/status/200", "/status/429", "/status/503", "/needs?method=POST", "/needs?X-Probe=1")
	return periodic("redirect", object{
		"HTTP":   fmt.Sprint("http://", c.plain, "/redirect/", pick(c.dice, 301, 302, 303, 307, 308), "?to=", url.QueryEscape(to)),
		"Method": pick(c.dice, "GET", "POST"), "Header": object{"X-Probe": []string{"1"}}, "TLSSkipVerify": !c.oneIn(4),
	})
}

// port returns a check of any protocol for a port on which any program may listen.
func (c *clinic) port() check {
	addr := pick(c.dice, c.plain, c.plain, c.secure, c.closed, c.rude, c.silent)
	ch := pick(c.dice,
		periodic("tcp", object{"TCP": addr}),
		periodic("http", object{"HTTP": pick(c.dice, "http://", "https://") + addr + "/status/200", "TLSSkipVerify": true}),
		periodic("grpc", object{"GRPC": addr}),
	)
	if addr == c.silent && ch.kind != "tcp" || ch.kind == "grpc" && addr != c.plain {
		ch.body["Timeout"] = hasty
	}
	return ch
}

func (c *clinic) grpc() check {
	service := pick(c.dice, "", "/well", "/well", "/sick", "/unknown", "/missing")
	switch c.IntN(6) {
	case 0:
		return periodic("grpc", object{"GRPC": c.secure + service, "GRPCUseTLS": true, "TLSSkipVerify": true})
	case 1:
		return periodic("grpc", object{"GRPC": c.secure + service, "GRPCUseTLS": true, "Timeout": hasty})
	}
	return periodic("grpc", object{"GRPC": c.plain + service})
}

// script returns a check that runs a program. Each prints something, so that its result can be told from the first status.
func (c *clinic) script() check {
	sh := func(line string) object { return object{"Args": []string{"/bin/sh", "-c", line}} }
	return periodic("script", pick(c.dice,
		sh("echo well"), sh("echo noise >&2"), sh("head -c 100000 /dev/zero"), sh("cat; echo no input"),
		sh(fmt.Sprint("echo sick; exit ", pick(c.dice, 1, 1, 2, 3, 127, 255))), sh("echo sick; exit 1"), sh("echo killed; kill -9 $$"),
		object{"Args": []string{c.dir + "/missing"}}, object{"Args": []string{c.dir}},
	))
}

func (c *clinic) hanging() check {
	return pick(c.dice,
		periodic("http", object{"HTTP": "http://" + c.plain + "/hang", "Timeout": hasty}),
		periodic("script", object{"Args": []string{"sleep", "5"}, "Timeout": hasty}),
		check{"ttl", object{"TTL": hasty}},
	)
}

// later returns a check that old releases of Consul do not have.
func (c *clinic) later() check {
	return periodic("of later releases", pick(c.dice,
		object{"H2PING": pick(c.dice, c.secure, c.closed), "TLSSkipVerify": !c.oneIn(3)},
		object{"H2PING": pick(c.dice, c.plain, c.closed), "H2PingUseTLS": false},
		object{"TCP": pick(c.dice, c.secure, c.plain), "TCPUseTLS": true, "TLSSkipVerify": !c.oneIn(3)},
		object{"HTTP": "http://" + c.plain + "/hops/1", "DisableRedirects": true},
		object{"UDP": c.closed},
	))
}

func (c *clinic) judgePrograms() {
	var checks []check
	for range 120 {
		ch := pick(c.dice, c.page, c.page, c.page, c.demandingPage, c.demandingPage, c.redirect, c.redirect, c.redirect,
			c.port, c.port, c.port, c.grpc, c.grpc, c.script, c.script, c.script, c.hanging)()
		ch.body["Status"] = pick(c.dice, statuses...)
		checks = append(checks, ch)
	}
	firstTTL := len(checks)
	for range 8 {
		checks = append(checks, check{"ttl", object{"TTL": "1h"}})
	}
	c.prepare(c.patientWith(checks))
	for i := firstTTL; i < len(checks); i++ {
		c.prepare(pick(c.dice,
			put("/v1/agent/check/"+pick(c.dice, "pass/", "warn/", "fail/")+c.checkID(i)+"?note=reported", nil),
			put("/v1/agent/check/update/"+c.checkID(i), object{"Status": pick(c.dice, statuses...), "Output": "reported"}),
		))
	}
	for range 8 { // one by one, because Consul may refuse them
		ch := c.later()
		ch.body["Name"], ch.body["ServiceID"] = c.checkID(len(checks)), "patient"
		consul, lictor := both(c.pair, func(s *side) (consul.Answer, error) { return s.ask(put("/v1/agent/check/register", ch.body)) })
		c.compare(ch.String(), object{"registration": fmt.Sprint(consul.Status, " ", consul.Body)}, object{"registration": fmt.Sprint(lictor.Status, " ", lictor.Body)})
		if consul.Status == http.StatusOK && lictor.Status == http.StatusOK {
			checks = append(checks, ch)
		}
	}
	c.compareVerdicts(checks)
}

// judgeAliases registers aliases of services and nodes whose own checks stay as they are.
func (c *clinic) judgeAliases() {
	var nodes []string // they stay, because Consul 1.8 crashes if the node of an alias is deleted
	for i := range 3 {
		node := fmt.Sprint("node-", c.round, "-", i)
		nodes = append(nodes, node)
		c.prepare(put("/v1/catalog/register", object{"Node": node, "Address": "192.0.2.1"}))
		for _, id := range append([]string{""}, serviceIDs...) {
			body := object{"Node": node, "SkipNodeUpdate": true}
			if id != "" {
				body["Service"] = object{"Service": id}
			}
			if !c.oneIn(4) {
				body["Check"] = object{"Name": "of-" + id, "CheckID": "of-" + id, "ServiceID": id, "Status": pick(c.dice, statuses...)}
			}
			c.prepare(put("/v1/catalog/register", body))
		}
	}
	for _, id := range serviceIDs {
		var own []object
		for range c.IntN(3) {
			own = append(own, object{"TTL": "1h", "Status": pick(c.dice, statuses...)})
		}
		c.prepare(put("/v1/agent/service/register", object{"Name": id, "Checks": own}))
	}
	var checks []check
	for range 30 {
		body := object{"AliasNode": pick(c.dice, nodes...), "AliasService": pick(c.dice, append([]string{"unknown"}, serviceIDs...)...)}
		delete(body, pick(c.dice, "AliasNode", "AliasService", ""))
		checks = append(checks, check{"alias", body})
	}
	c.prepare(c.patientWith(checks))
	c.compareVerdicts(checks)
	for _, id := range serviceIDs {
		c.prepare(put("/v1/agent/service/deregister/"+id, nil))
	}
}

// checkID returns the ID of a check of the current patient. No ID is used twice: Consul 1.7 goes on running an alias that was
// removed.
func (c *clinic) checkID(i int) string { return fmt.Sprint("check-", c.discharged, "-", i) }

// patientWith returns the request that registers a service with checks.
func (c *clinic) patientWith(checks []check) request {
	var list []object
	for i, ch := range checks {
		list = append(list, object{"CheckID": c.checkID(i)})
		maps.Copy(list[i], ch.body)
	}
	return put("/v1/agent/service/register", object{"Name": "patient", "Checks": list})
}

// discharge removes the service and its checks.
func (c *clinic) discharge() {
	c.prepare(put("/v1/agent/service/deregister/patient", nil))
	c.discharged++
}

// verdict is what an agent says about a check.
type verdict struct{ Status, Output string }

// compareVerdicts waits until each check has a result, compares the results, and removes the checks.
func (c *clinic) compareVerdicts(checks []check) {
	consul, lictor := both(c.pair, func(s *side) (all map[string]verdict, err error) {
		err = harness.Poll("each check to have a result", func() error {
			if err := s.GetJSON("/v1/agent/checks", &all); err != nil {
				return err
			}
			for i, ch := range checks {
				if all[c.checkID(i)].Output == "" {
					return fmt.Errorf("there is none for %s", ch)
				}
			}
			return nil
		})
		return all, err
	})
	for i, ch := range checks {
		if id := c.checkID(i); consul[id].Status != lictor[id].Status { // the words of outputs are each program's own
			c.compare(ch.String(), object{"result": fmt.Sprint(consul[id])}, object{"result": fmt.Sprint(lictor[id])})
		}
		c.tally.add(ch.kind, lictor[c.checkID(i)].Status)
	}
	c.discharge()
}

// judgeCourses checks programs that get sick and well again, with checks that need several equal results in a row.
func (c *clinic) judgeCourses() {
	var checks []check
	var answers [][]int
	for range 24 {
		checks = append(checks, periodic("course", object{
			"Status": pick(c.dice, statuses...), "SuccessBeforePassing": c.IntN(4), "FailuresBeforeCritical": c.IntN(4),
		}))
		var codes []int
		for range 5 {
			codes = append(codes, pick(c.dice, 200, 200, 429, 503, 503))
		}
		answers = append(answers, codes)
	}
	consul, lictor := both(c.pair, func(s *side) ([][]string, error) {
		var own []check
		var courses []*course
		for i, ch := range checks {
			path := fmt.Sprint("/course/", c.round, "/", s.IP, "/", i)
			courses = append(courses, &course{agent: s.Agent, id: c.checkID(i), codes: answers[i]})
			c.mux.Handle(path, courses[i])
			own = append(own, periodic(ch.kind, ch.body))
			own[i].body["HTTP"] = "http://" + c.plain + path
		}
		_, err := s.must(c.patientWith(own))
		seen := make([][]string, len(courses))
		for i := 0; i < len(courses) && err == nil; i++ {
			seen[i], err = courses[i].wait()
		}
		return seen, err
	})
	for i, ch := range checks {
		c.compare(fmt.Sprint(ch, " for the answers ", answers[i]), object{"course": strings.Join(consul[i], " ")}, object{"course": strings.Join(lictor[i], " ")})
		c.tally.add(ch.kind, lictor[i][len(lictor[i])-1])
	}
	c.discharge()
}

// course is a page that answers with one code after the other. An agent begins a run only after it has judged the one
// before, so the page asks the agent for the status of the check when it is requested.
type course struct {
	agent *harness.Agent
	id    string
	codes []int

	mu   sync.Mutex // guards seen
	seen []string   // the status before each run
}

func (co *course) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	co.mu.Lock()
	defer co.mu.Unlock()
	var all map[string]verdict
	if err := co.agent.GetJSON("/v1/agent/checks", &all); err != nil {
		all = map[string]verdict{co.id: {Status: err.Error()}}
	}
	w.WriteHeader(co.codes[len(co.seen)%len(co.codes)])
	co.seen = append(co.seen, all[co.id].Status)
}

// wait returns the status of the check after each of the codes.
func (co *course) wait() (statuses []string, err error) {
	err = harness.Poll("the runs of "+co.id, func() error {
		co.mu.Lock()
		defer co.mu.Unlock()
		if len(co.seen) <= len(co.codes) {
			return fmt.Errorf("there were %d", len(co.seen))
		}
		statuses = slices.Clone(co.seen[1 : 1+len(co.codes)])
		return nil
	})
	return statuses, err
}

var checkReasons = []consul.Reason{
	{
		Where: "registration", Consul: `"400 .*unknown field \\"(H2PING|H2PingUseTLS|TCPUseTLS|DisableRedirects|UDP)\\""`, Lictor: `"200 "`, Before: described,
		Why: "old releases do not have this kind of check, or this option",
	},
	{
		Request: `.*method=PUT.*"Method":"put".*`, Where: "result", Consul: `"\{critical .*`, Lictor: `"\{passing .*`,
		Why: "Lictor sends the method in capital letters, in which servers know it",
	},
	{
		Request: `.*/redirect/.*to=http.*X-Probe%3D1.*`, Where: "result", Consul: `"\{passing .*`, Lictor: `"\{critical .*another host or port.*`,
		Why: "after a redirect to another host or port, Lictor sends only standard headers",
	},
	{
		Request: `\{"AliasNode":"[^"]*"\}`, Where: "result", Consul: `"\{critical Service  could not be found .*`, Lictor: `"\{passing No checks found.\}"`,
		Why: "for the alias of a node without checks, Consul 1.8 misses a service that has no name",
	},
	{
		Request: `.*"AliasService":"unknown".*`, Where: "result", Consul: `"\{(passing|warning) .*`, Lictor: `"\{critical Service unknown could not be found .*`, Before: "1.8",
		Why: "old releases do not notice that the service of an alias is missing",
	},
}

package main

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
)

// This file has the rows of the comparison for single requests. Every answer is checked.

const (
	turnTime        = 1500 * time.Millisecond
	healthInstances = 50
	// latencySuffix, after the name of a row of requests, names the row with their latency.
	latencySuffix = "-latency"
)

// caller is one of the concurrent clients of a row. It sends requests for as long as more returns true.
type caller func(c *cluster, id int, more func() bool) error

// requestRows are in the order of their measurement.
var requestRows = []struct {
	name    string
	prepare func(*cluster) error // may be nil
	call    caller
}{
	{"read", storeValue, reader(leaderOf, "")},
	{"stale", storeValue, reader(followerOf, "?stale")},
	{"consistent", storeValue, reader(leaderOf, "?consistent")},
	{"client-read", storeValue, reader(clientOf, "")},
	{"write", nil, writer(leaderOf)},
	{"client-write", nil, writer(clientOf)},
	{"members", nil, membersReader},
	{"health", registerInstances, healthReader},
	{"dns", (*cluster).fillDNS, resolver},
	{"register", nil, registrant},
}

// measureRequests runs the clusters of all programs side by side. Each is idle during the turns of the others.
func (c *comparison) measureRequests() error {
	var names []string
	for _, r := range requestRows {
		names = append(names, r.name, r.name+latencySuffix)
	}
	if !c.wants(names...) {
		return nil
	}
	clusters, stop, err := c.startAll()
	if err != nil {
		return err
	}
	defer stop()
	for _, r := range requestRows {
		if !c.wants(r.name, r.name+latencySuffix) {
			continue
		}
		if err := c.measureInTurns(clusters, r.name, r.prepare, r.call); err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
	}
	return nil
}

func (c *comparison) measureInTurns(clusters []*cluster, name string, prepare func(*cluster) error, call caller) error {
	for i, cl := range clusters {
		if prepare != nil {
			if err := prepare(cl); err != nil {
				return fmt.Errorf("%s: %w", c.contenders[i].title, err)
			}
		}
		if _, _, err := cl.turn(call, turnTime/3); err != nil { // opens connections between agents, and fills caches
			return fmt.Errorf("%s: %w", c.contenders[i].title, err)
		}
	}
	costs, latencies := make([][]float64, len(clusters)), make([][]float64, len(clusters))
	for range c.rounds {
		for i, cl := range clusters {
			cost, latency, err := cl.turn(call, turnTime)
			if err != nil {
				return fmt.Errorf("%s: %w", c.contenders[i].title, err)
			}
			costs[i], latencies[i] = append(costs[i], cost), append(latencies[i], latency)
		}
	}
	for i, program := range c.contenders {
		progress("%s: %s: %.0f µs, latency %.1f ms", program.title, name, costs[i], latencies[i])
		program.figures[name], program.figures[name+latencySuffix] = median(costs[i]), median(latencies[i])
	}
	return nil
}

// turn runs concurrent callers for d. It returns the processor time of all agents for one request, in µs, and the mean time for which
// a caller waits for a request, in ms.
func (c *cluster) turn(call caller, d time.Duration) (cost, latency float64, err error) {
	var requests, waited atomic.Int64
	used, err := c.cpuDuring(func() error {
		begin := time.Now()
		more := func() bool {
			if elapsed := time.Since(begin); elapsed > d {
				waited.Add(elapsed.Microseconds())
				return false
			}
			requests.Add(1)
			return true
		}
		var callers errgroup.Group
		for id := range concurrent {
			callers.Go(func() error { return call(c, id, more) })
		}
		return callers.Wait()
	})
	n := float64(requests.Load())
	return float64(used.Microseconds()) / n, float64(waited.Load()) / 1000 / n, err
}

// keptAlive has a connection for each caller, also between turns.
var keptAlive = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: concurrent}, Timeout: time.Minute}

// expect sends a request, and returns an error unless the answer contains want exactly count times.
func expect(method, url, body, want string, count int) error {
	answer, err := askWith(keptAlive, method, url, body)
	if err != nil {
		return err
	}
	if found := bytes.Count(answer, []byte(want)); found != count {
		return fmt.Errorf("%s %s: the answer has %s %d times, not %d: %.200s", method, url, want, found, count, answer)
	}
	return nil
}

// valueField is how an answer in JSON shows the value of a key.
func valueField(value string) string {
	return `"Value":"` + base64.StdEncoding.EncodeToString([]byte(value)) + `"`
}

var storedValue = strings.Repeat("v", 100)

// storeValue returns when all servers have the key that readers ask for.
func storeValue(c *cluster) error {
	if err := expect("PUT", "http://"+c.leader+":8500/v1/kv/bench", storedValue, "true", 1); err != nil {
		return err
	}
	for _, ip := range c.servers() {
		err := within(time.Minute, func() error {
			return expect("GET", "http://"+ip+":8500/v1/kv/bench?stale", "", valueField(storedValue), 1)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func reader(at func(*cluster) string, query string) caller {
	return func(c *cluster, _ int, more func() bool) error {
		url, want := "http://"+at(c)+":8500/v1/kv/bench"+query, valueField(storedValue)
		for more() {
			if err := expect("GET", url, "", want, 1); err != nil {
				return err
			}
		}
		return nil
	}
}

// lastWrite numbers the values, because a server may skip a write that changes nothing.
var lastWrite atomic.Int64

// writer writes a key of its own again and again, and reads the last value back.
func writer(at func(*cluster) string) caller {
	return func(c *cluster, id int, more func() bool) error {
		url := fmt.Sprintf("http://%s:8500/v1/kv/written/%d", at(c), id)
		var value string
		for more() {
			value = fmt.Sprintf("%0100d", lastWrite.Add(1))
			if err := expect("PUT", url, value, "true", 1); err != nil {
				return err
			}
		}
		if value == "" {
			return nil
		}
		return expect("GET", url, "", valueField(value), 1)
	}
}

// registrant registers a service of its own with the client agent, and changes the service and its check each time. The catalog must have
// the last registration at once.
func registrant(c *cluster, id int, more func() bool) error {
	var version string
	for more() {
		version = fmt.Sprintf(`"v%d"`, lastWrite.Add(1))
		body := fmt.Sprintf(`{"Name": "app-%d", "Port": 80, "Meta": {"version": %s},
			"Check": {"TTL": "1h", "Status": "passing", "Notes": %[2]s}}`, id, version)
		if _, err := askWith(keptAlive, "PUT", "http://"+c.client+":8500/v1/agent/service/register", body); err != nil {
			return err
		}
	}
	if version == "" {
		return nil
	}
	return expect("GET", fmt.Sprintf("http://%s:8500/v1/health/service/app-%d", c.leader, id), "", version, 2)
}

func membersReader(c *cluster, _ int, more func() bool) error {
	for more() {
		if err := expect("GET", "http://"+c.client+":8500/v1/agent/members", "", `"Status":1,`, len(c.agents)); err != nil {
			return err
		}
	}
	return nil
}

func registerInstances(c *cluster) error {
	for i := range healthInstances {
		body := fmt.Sprintf(`{"Node": "web-%d", "Address": "127.93.0.%d", "Service": {"Service": "web", "Port": 80, "Tags": ["v1"]},
			"Check": {"CheckID": "web", "Name": "web", "Status": "passing", "ServiceID": "web"}}`, i, i+1)
		if err := expect("PUT", "http://"+c.leader+":8500/v1/catalog/register", body, "true", 1); err != nil {
			return err
		}
	}
	return nil
}

func healthReader(c *cluster, _ int, more func() bool) error {
	for more() {
		err := expect("GET", "http://"+c.client+":8500/v1/health/service/web?passing", "", `"ServiceID":"web"`, healthInstances)
		if err != nil {
			return err
		}
	}
	return nil
}

// resolver asks the questions of dnsMix, one after the other.
func resolver(c *cluster, id int, more func() bool) error {
	client := &dns.Client{Timeout: dnsPatience}
	conn, err := client.Dial(net.JoinHostPort(c.client, dnsPort))
	if err != nil {
		return err
	}
	defer conn.Close()
	for n := id; more(); n++ {
		q := dnsMix[n%len(dnsMix)]
		answer, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(q.name, q.qtype).SetEdns0(ednsSize, false), conn)
		if err != nil {
			return fmt.Errorf("%s: %w", q.name, err)
		}
		if answer.Rcode != q.rcode || len(answer.Answer) != q.records {
			return fmt.Errorf("%s: %s with %d records", q.name, dns.RcodeToString[answer.Rcode], len(answer.Answer))
		}
	}
	return nil
}

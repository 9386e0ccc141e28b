package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"lictor/test/harness/launch"
)

// What thousands of services cost one agent. Ten times the services may cost a little more than ten times
// the CPU time. The agent is a server, so that the work of the catalog counts, too.
const (
	fewServices = 500
	growth      = 10
	growthAim   = 12
	reloads     = 10 // one takes only a few ticks of the kernel's clock
)

// serviceSteps are what is measured, in this order.
var serviceSteps = []struct {
	what string
	do   func(*serviceHost) error
}{
	{"start with %d services in a file, until the catalog has them", (*serviceHost).start},
	{fmt.Sprint(reloads, " reloads of %d services that have not changed"), (*serviceHost).reload},
	{"two reports to the TTL check of each of %d services, which an alias follows", (*serviceHost).report},
	{"reload that removes %d services", (*serviceHost).empty},
	{"registration of %d services, one after the other", (*serviceHost).register},
	{"local health of each of %d services", (*serviceHost).health},
	{"deregistration of %d services, one after the other", (*serviceHost).deregister},
}

// serviceGrowth measures each step with few services and with many.
func serviceGrowth(dir, bin, _ string) ([]row, error) {
	const times = 3
	few, many := make([][]float64, len(serviceSteps)), make([][]float64, len(serviceSteps))
	for range times {
		if err := errors.Join(measureServiceSteps(dir, bin, fewServices, few), measureServiceSteps(dir, bin, growth*fewServices, many)); err != nil {
			return nil, err
		}
	}
	var rows []row
	for i, step := range serviceSteps {
		what := fmt.Sprintf(step.what+"; floor: %d services (CPU of a single server)", growth*fewServices, fewServices)
		rows = append(rows, row{what, "ms", median(many[i]), median(few[i]), median(many[i]) / median(few[i]), growthAim})
	}
	return rows, nil
}

// measureServiceSteps appends to costs[i] the CPU time in ms of step i, for n services.
func measureServiceSteps(dir, bin string, n int, costs [][]float64) error {
	c := &serviceHost{n: n, file: filepath.Join(dir, "services.json")}
	data := filepath.Join(dir, "services")
	defer os.RemoveAll(data)
	if err := c.write(n); err != nil {
		return err
	}
	flags := []string{"-server", "-bootstrap", "-node=services", "-bind=" + serverIP, "-client=" + serverIP, "-data-dir=" + data}
	var err error
	if c.agent, err = (launch.Agent{Program: bin, ConfigFile: c.file, Flags: flags}).Start(); err != nil {
		return err
	}
	defer c.agent.Kill()
	var before time.Duration
	for i, step := range serviceSteps {
		if err := step.do(c); err != nil {
			return fmt.Errorf(step.what+": %w", n, err)
		}
		after, err := cpu([]*launch.Process{c.agent})
		if err != nil {
			return err
		}
		costs[i], before = append(costs[i], float64((after-before).Milliseconds())), after
	}
	return nil
}

// serviceHost is an agent with n services. Each has a TTL check, and an alias of it.
type serviceHost struct {
	n     int
	file  string
	agent *launch.Process
}

const serviceHostAPI = "http://" + serverIP + ":8500/v1/"

// serviceID returns the ID of a service. The agent sends services in the order of their IDs.
func serviceID(i int) string { return fmt.Sprintf("s%05d", i) }

func serviceDefinition(i int) string {
	return fmt.Sprintf(`{"name": %q, "port": 80, "checks": [{"ttl": "24h", "status": "passing"}, {"alias_service": %[1]q, "status": "passing"}]}`, serviceID(i))
}

// write writes the agent's file with n services.
func (c *serviceHost) write(n int) error {
	services := make([]json.RawMessage, n)
	for i := range services {
		services[i] = []byte(serviceDefinition(i))
	}
	b, err := json.Marshal(map[string]any{"services": services})
	return errors.Join(err, os.WriteFile(c.file, b, 0o600))
}

// each sends a request for each service. path has %s for its ID.
func (c *serviceHost) each(method, path string) error {
	for i := range c.n {
		if _, err := ask(method, serviceHostAPI+fmt.Sprintf(path, serviceID(i)), ""); err != nil {
			return err
		}
	}
	return nil
}

// await waits until the catalog has so many checks of the last service that are passing.
func (c *serviceHost) await(checks int) error {
	// Real time: the requests go to the agent that is measured, so they are rarer than those of within.
	for deadline := time.Now().Add(30 * time.Minute); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		var list []struct{}
		b, err := ask(http.MethodGet, serviceHostAPI+"health/checks/"+serviceID(c.n-1)+"?filter=Status==passing", "")
		if err == nil && json.Unmarshal(b, &list) == nil && len(list) == checks {
			return nil
		}
	}
	return errors.New("the catalog did not get the change")
}

func (c *serviceHost) start() error { return c.await(2) }

func (c *serviceHost) reload() error {
	for range reloads {
		if _, err := ask(http.MethodPut, serviceHostAPI+"agent/reload", ""); err != nil {
			return err
		}
	}
	return nil
}

func (c *serviceHost) report() error {
	if err := c.each(http.MethodPut, "agent/check/fail/service:%s:1"); err != nil {
		return err
	}
	if err := c.await(0); err != nil {
		return err
	}
	if err := c.each(http.MethodPut, "agent/check/pass/service:%s:1"); err != nil {
		return err
	}
	return c.await(2)
}

func (c *serviceHost) empty() error {
	if err := c.write(0); err != nil {
		return err
	}
	if _, err := ask(http.MethodPut, serviceHostAPI+"agent/reload", ""); err != nil {
		return err
	}
	return c.await(0)
}

func (c *serviceHost) register() error {
	for i := range c.n {
		if _, err := ask(http.MethodPut, serviceHostAPI+"agent/service/register", serviceDefinition(i)); err != nil {
			return err
		}
	}
	return c.await(2)
}

func (c *serviceHost) health() error { return c.each(http.MethodGet, "agent/health/service/id/%s") }

func (c *serviceHost) deregister() error {
	if err := c.each(http.MethodPut, "agent/service/deregister/%s"); err != nil {
		return err
	}
	return c.await(0)
}

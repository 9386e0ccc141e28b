package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// What thousands of services cost one agent. Ten times the services may cost a little more than ten times
// the CPU time. The agent is a server, so that the work of the catalog counts, too.
const (
	fewServices = 500
	growth      = 10
	growthAim   = 12
	reloads     = 10 // one takes only a few ticks of the kernel's clock
)

// crowdSteps are what is measured, in this order.
var crowdSteps = []struct {
	what string
	do   func(*crowd) error
}{
	{"start with %d services in a file, until the catalog has them", (*crowd).start},
	{fmt.Sprint(reloads, " reloads of %d services that have not changed"), (*crowd).reload},
	{"two reports to the TTL check of each of %d services, which an alias follows", (*crowd).report},
	{"reload that removes %d services", (*crowd).empty},
	{"registration of %d services, one after the other", (*crowd).register},
	{"local health of each of %d services", (*crowd).health},
	{"deregistration of %d services, one after the other", (*crowd).deregister},
}

// crowded measures each step with few services and with many.
func crowded(dir, bin, _ string) ([]row, error) {
	const times = 3
	few, many := make([][]float64, len(crowdSteps)), make([][]float64, len(crowdSteps))
	for range times {
		if err := errors.Join(measureCrowd(dir, bin, fewServices, few), measureCrowd(dir, bin, growth*fewServices, many)); err != nil {
			return nil, err
		}
	}
	var rows []row
	for i, step := range crowdSteps {
		what := fmt.Sprintf(step.what+"; floor: %d services (CPU of a single server)", growth*fewServices, fewServices)
		rows = append(rows, row{what, "ms", median(many[i]), median(few[i]), median(many[i]) / median(few[i]), growthAim})
	}
	return rows, nil
}

// measureCrowd appends to costs[i] the CPU time in ms of step i, for n services.
func measureCrowd(dir, bin string, n int, costs [][]float64) error {
	c := &crowd{n: n, file: filepath.Join(dir, "crowd.json")}
	data := filepath.Join(dir, "crowd")
	defer os.RemoveAll(data)
	c.agent = exec.Command(bin, "agent", "-server", "-bootstrap", "-node=crowd", "-bind="+serverIP, "-client="+serverIP, "-data-dir="+data, "-config-file="+c.file)
	if err := errors.Join(c.write(n), c.agent.Start()); err != nil {
		return err
	}
	defer stop(c.agent)
	var before time.Duration
	for i, step := range crowdSteps {
		if err := step.do(c); err != nil {
			return fmt.Errorf(step.what+": %w", n, err)
		}
		after, err := cpu([]*exec.Cmd{c.agent})
		if err != nil {
			return err
		}
		costs[i], before = append(costs[i], float64((after-before).Milliseconds())), after
	}
	return nil
}

// crowd is an agent with n services. Each has a TTL check, and an alias of it.
type crowd struct {
	n     int
	file  string
	agent *exec.Cmd
}

const crowdAPI = "http://" + serverIP + ":8500/v1/"

// crowdID returns the ID of a service. The agent sends services in the order of their IDs.
func crowdID(i int) string { return fmt.Sprintf("s%05d", i) }

func crowdService(i int) string {
	return fmt.Sprintf(`{"name": %q, "port": 80, "checks": [{"ttl": "24h", "status": "passing"}, {"alias_service": %[1]q, "status": "passing"}]}`, crowdID(i))
}

// write writes the agent's file with n services.
func (c *crowd) write(n int) error {
	services := make([]json.RawMessage, n)
	for i := range services {
		services[i] = []byte(crowdService(i))
	}
	b, err := json.Marshal(map[string]any{"services": services})
	return errors.Join(err, os.WriteFile(c.file, b, 0o600))
}

// each sends a request for each service. path has %s for its ID.
func (c *crowd) each(method, path string) error {
	for i := range c.n {
		if _, err := ask(method, crowdAPI+fmt.Sprintf(path, crowdID(i)), ""); err != nil {
			return err
		}
	}
	return nil
}

// await waits until the catalog has so many checks of the last service that are passing.
func (c *crowd) await(checks int) error {
	for deadline := time.Now().Add(30 * time.Minute); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		var list []struct{}
		b, err := ask(http.MethodGet, crowdAPI+"health/checks/"+crowdID(c.n-1)+"?filter=Status==passing", "")
		if err == nil && json.Unmarshal(b, &list) == nil && len(list) == checks {
			return nil
		}
	}
	return errors.New("the catalog did not get the change")
}

func (c *crowd) start() error { return c.await(2) }

func (c *crowd) reload() error {
	for range reloads {
		if _, err := ask(http.MethodPut, crowdAPI+"agent/reload", ""); err != nil {
			return err
		}
	}
	return nil
}

func (c *crowd) report() error {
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

func (c *crowd) empty() error {
	if err := c.write(0); err != nil {
		return err
	}
	if _, err := ask(http.MethodPut, crowdAPI+"agent/reload", ""); err != nil {
		return err
	}
	return c.await(0)
}

func (c *crowd) register() error {
	for i := range c.n {
		if _, err := ask(http.MethodPut, crowdAPI+"agent/service/register", crowdService(i)); err != nil {
			return err
		}
	}
	return c.await(2)
}

func (c *crowd) health() error { return c.each(http.MethodGet, "agent/health/service/id/%s") }

func (c *crowd) deregister() error {
	if err := c.each(http.MethodPut, "agent/service/deregister/%s"); err != nil {
		return err
	}
	return c.await(0)
}

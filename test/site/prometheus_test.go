//go:build linux && site

package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"lictor/internal/sleep"
	"lictor/test/harness"
	"lictor/test/harness/manual"
)

// prometheus runs on a machine without an agent. It scrapes each agent, and finds the instances through the agent of the host app.
type prometheus struct {
	*site
	client *http.Client
}

func (s *site) startPrometheus() {
	p := prometheus{s, s.workstation.httpClient(nil)}
	s.write(s.monitor, "ca.pem", string(s.ca))
	s.write(s.monitor, "lictor.token", s.createToken("metrics", `agent_prefix "" { policy = "read" }`))
	s.write(s.monitor, "alerts.yml", manual.Read(s.t, "monitoring/alerts.yml"))
	s.write(s.monitor, "prometheus.yml", p.agentJobs()+p.serviceJob())
	d := s.startDaemon(s.monitor, programFromEnv(s.t, "LICTOR_TEST_PROMETHEUS"), "--log.format=json", "--log.level=debug")

	s.watchInstances(prometheusInstances, prometheusStatus, nil, p.instances)
	s.addJudge(scrapes, p.checkAgents)
	s.background.Go(func() { p.followLog(d) })
}

// overHTTPS returns the settings that the manual gives for HTTPS.
func overHTTPS(indent string, server bool) string {
	return fmt.Sprintf("%sscheme: https\n%[1]stls_config: {ca_file: ca.pem, server_name: %s}\n", indent, harness.RoleName(server, "dc1"))
}

// agentJobs follows monitoring.md, with a job for the servers and one for the clients. It scrapes more often, so that each step is seen.
func (p prometheus) agentJobs() string {
	config := manual.Block(p.t, "guides/monitoring.md", "Set up alerts and a dashboard", "yaml")
	config = p.adapt(config, "scrape_interval: 15s", "scrape_interval: 5s", ":8500", ":8501")
	_, job, _ := strings.Cut(config, "scrape_configs:\n")
	clients := p.adapt(job, "job_name: lictor", "job_name: lictor-clients", "{datacenter: dc1}", "{datacenter: dc1, job: lictor}",
		"10.0.0.1", p.docker.ip, "10.0.0.2", p.app.ip, ", '10.0.0.3:8501'", "")
	return p.withServerIPs(config) + overHTTPS("  ", true) + clients + overHTTPS("  ", false)
}

func (p prometheus) serviceJob() string {
	token := p.createToken("prometheus", `
		service_prefix "" { policy = "read" }
		node_prefix "" { policy = "read" }
		agent_prefix "" { policy = "read" }`)
	return p.adapt(manual.Block(p.t, "guides/programs.md", "Prometheus", "yaml"), "scrape_configs:\n", "", "THE_TOKEN", token,
		"127.0.0.1:8500\n", p.app.agent.Addr(harness.HTTPSPort)+"\n"+overHTTPS("    ", false))
}

type target struct {
	Labels            struct{ Job, Instance string }
	Health, LastError string
}

func (p prometheus) targets(ctx context.Context, job string) (targets []target, err error) {
	body, err := get(ctx, p.client, "http://"+p.monitor.ip+":9090/api/v1/targets?state=active")
	if err != nil {
		return nil, err
	}
	var response struct {
		Data struct{ ActiveTargets []target }
	}
	err = json.Unmarshal(body, &response)
	for _, t := range response.Data.ActiveTargets {
		if t.Labels.Job == job {
			targets = append(targets, t)
		}
	}
	return targets, err
}

func (p prometheus) instances(ctx context.Context) (addresses []string, err error) {
	targets, err := p.targets(ctx, "services")
	for _, t := range targets {
		addresses = append(addresses, t.Labels.Instance)
	}
	return addresses, err
}

// checkAgents returns an error unless exactly the running agents are up.
func (p prometheus) checkAgents(ctx context.Context) error {
	targets, err := p.targets(ctx, "lictor")
	if err != nil || len(targets) != len(p.agentHosts()) {
		return errors.Join(fmt.Errorf("%d agents are targets", len(targets)), err)
	}
	for _, t := range targets {
		if h := p.agentIn(t.Labels.Instance); (t.Health == "up") != h.agent.Up() {
			return fmt.Errorf("%s is %s: %s", h.name, t.Health, t.LastError)
		}
	}
	return nil
}

// agentIn returns the host whose HTTPS address is part of text, or nil.
func (p prometheus) agentIn(text string) *host {
	for _, h := range p.agentHosts() {
		if strings.Contains(text, h.agent.Addr(harness.HTTPSPort)) {
			return h
		}
	}
	return nil
}

// followLog records the calls to agents that have failed. Only the log has each of them, with its reason.
func (p prometheus) followLog(d *daemon) {
	read := 0
	for sleep.For(p.ctx, pace) { // real time: the pause between two looks
		for line := range strings.Lines(d.log.String()[read:]) {
			if strings.HasSuffix(line, "\n") {
				read += len(line)
				p.recordLogLine(line)
			}
		}
	}
}

func (p prometheus) recordLogLine(line string) {
	var entry struct {
		TS                                 time.Time
		Level, Msg, Err, Discovery, Target string
	}
	if json.Unmarshal([]byte(line), &entry) != nil {
		return
	}
	// The log cuts its times to milliseconds.
	f := failure{period: period{entry.TS, entry.TS.Add(time.Millisecond)}, err: fmt.Errorf("%s: %s", entry.Msg, entry.Err)}
	switch scraped := p.agentIn(entry.Target); {
	case entry.Discovery == "consul" && entry.Level == "error":
		f.subject, f.via = discovery, p.app
	case scraped != nil && entry.Err != "":
		f.subject, f.via = scrapes, scraped
	default:
		return
	}
	p.record.add(f)
}

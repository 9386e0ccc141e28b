//go:build linux && site

package site

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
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

func (s *site) prometheus() prometheus { return prometheus{s, s.workstation.httpClient(nil)} }

func (s *site) startPrometheus() {
	p := s.prometheus()
	s.write(s.monitor, "ca.pem", string(s.ca))
	s.write(s.monitor, "lictor.token", p.metricsToken())
	s.write(s.monitor, "alerts.yml", manual.Read(s.t, "monitoring/alerts.yml"))
	s.write(s.monitor, "prometheus.yml", p.agentJobs()+p.serviceJob())
	d := s.startDaemon(s.monitor, programFromEnv(s.t, "LICTOR_TEST_PROMETHEUS"), "--log.format=json", "--log.level=debug")

	s.watchInstances(prometheusInstances, prometheusStatus, nil, p.instances)
	s.addJudge(scrapes, func(ctx context.Context) error { return p.checkAgents(ctx, frequentJob) })
	s.background.Go(func() { p.followLog(d) })
}

// metricsToken runs the commands of monitoring.md, and returns the token that they create.
func (p prometheus) metricsToken() string {
	if p.isControl { // Consul's command lacks -token-sink-file
		return p.createToken("metrics", `agent_prefix "" { policy = "read" }`)
	}
	first := p.servers[0]
	_, err := p.typeLines(first, p.managementToken, p.example("guides/monitoring.md", "Set up alerts and a dashboard", "sh"))
	p.must(err)
	token, err := os.ReadFile(filepath.Join(first.dir, "lictor.token"))
	p.must(err)
	return string(token)
}

// The job labels of the scrapes that monitoring.md describes, and of their copies, which are frequent enough to see each step.
const (
	manualJob   = "lictor"
	frequentJob = "frequent"
)

// agentJobs returns the configuration of monitoring.md, the second job that the page describes for clients, and a frequent copy of each.
func (p prometheus) agentJobs() string {
	config := p.example("guides/monitoring.md", "Set up alerts and a dashboard", "yaml")
	_, servers, _ := strings.Cut(config, "scrape_configs:\n")
	clients := p.adapt(servers, "job_name: lictor", "job_name: lictor-clients", "server.dc1", "client.dc1",
		"{datacenter: dc1}", "{datacenter: dc1, job: lictor}",
		p.servers[0].ip, p.app.ip, p.servers[1].ip, p.docker.ip, ", '"+p.servers[2].ip+":8501'", "")
	frequent := p.adapt(servers+clients, ": "+manualJob+"\n", ": "+frequentJob+"\n", manualJob+"-", frequentJob+"-",
		manualJob+"}", frequentJob+"}", "scrape_interval: 15s", "scrape_interval: 5s")
	return config + clients + frequent
}

// serviceJob returns the job of programs.md, with a token that has the rules from the table of that page.
func (p prometheus) serviceJob() string {
	row := regexp.MustCompile(`(?m)^\| Prometheus [^|]*\|([^|]*)\| \|$`).FindStringSubmatch(manual.Read(p.t, "guides/programs.md"))
	if row == nil {
		p.t.Fatal("programs.md has no row in which Prometheus needs only to read")
	}
	rules := strings.NewReplacer(" `", "\n", "`,", ` { policy = "read" }`, "` ", ` { policy = "read" }`).Replace(row[1])
	token := p.createToken("prometheus", rules)
	return p.adapt(p.example("guides/programs.md", "Prometheus", "yaml"), "scrape_configs:\n", "", "THE_TOKEN", token)
}

// ask decodes the data of a response of Prometheus's API.
func (p prometheus) ask(ctx context.Context, path string, data any) error {
	body, err := get(ctx, p.client, "http://"+p.monitor.ip+":9090/api/v1/"+path)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, &struct{ Data any }{data})
}

type target struct {
	Labels            struct{ Job, Instance string }
	Health, LastError string
}

func (p prometheus) targets(ctx context.Context, job string) (targets []target, err error) {
	var data struct{ ActiveTargets []target }
	err = p.ask(ctx, "targets?state=active", &data)
	for _, t := range data.ActiveTargets {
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

// checkAgents returns an error unless exactly the running agents are up in a job.
func (p prometheus) checkAgents(ctx context.Context, job string) error {
	targets, err := p.targets(ctx, job)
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

// checkNoAlert returns an error unless Prometheus has loaded alert rules, and the condition of none of them holds.
func (p prometheus) checkNoAlert(ctx context.Context) error {
	var loaded struct {
		Groups []struct {
			Rules []struct{ Name, Query string }
		}
	}
	if err := p.ask(ctx, "rules", &loaded); err != nil || len(loaded.Groups) == 0 {
		return errors.Join(errors.New("no rules are loaded"), err)
	}
	for _, group := range loaded.Groups {
		for _, rule := range group.Rules {
			if rule.Name == "LictorDiskFillsUp" { // the disk of the machine that runs the test is not part of the site
				continue
			}
			var found struct{ Result []any }
			if err := p.ask(ctx, "query?query="+url.QueryEscape(rule.Query), &found); err != nil || len(found.Result) > 0 {
				return errors.Join(fmt.Errorf("%s finds %v", rule.Name, found.Result), err)
			}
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

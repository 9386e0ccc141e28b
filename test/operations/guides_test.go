package operations

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

var guides = flag.Bool("guides", false, "run TestOperatorGuides, which takes minutes")

// TestOperatorGuides follows the guides from three servers to the loss of all of them, with access control. It
// runs the commands that stand in the guides.
func TestOperatorGuides(t *testing.T) {
	if !*guides {
		t.Skip("make test-guides runs it")
	}
	c := harness.NewChecked(t)
	r := &guideReader{t: t, c: c, unread: map[string]bool{}}
	const token = "0e4d1a5c-7c5b-4f0e-9a51-3f0d6a1c2b77"
	harness.Must(t, os.WriteFile(filepath.Join(c.Dir, "management-token"), []byte(token), 0o600))
	c.Token(token)
	r.env = []string{"LICTOR_HTTP_TOKEN_FILE=management-token"}
	s1, s2, s3 := r.machine(c.AddServer("server-1")), r.machine(c.AddServer("server-2")), r.machine(c.AddServer("server-3"))
	client := r.machine(c.AddClient("client"))

	r.sh(s1, "lictor init\nsystemctl start lictor") // TestThreeServersFromFiles follows servers.md
	r.sh(s1, "lictor acl bootstrap management-token")
	r.addServers(s1, s2, s3)
	r.sh(s1, "lictor join-token create > token")
	r.sh(client, "lictor agent -retry-join=10.0.0.1 -join-token-file=token")
	harness.Must(t, c.WaitMembers())
	r.sh(client, `lictor services register -name=web -port=8080
lictor kv put greeting hello`)

	r.open("monitoring.md")
	r.follow(s1, "policy create")
	prometheus := r.startPrometheus(s1, s2, s3)
	r.allFollowed()

	r.open("maintenance.md")
	passing := func(want bool) {
		t.Helper()
		harness.Await(t, fmt.Sprint("web to be in use: ", want), func() error {
			var instances []any
			if err := s2.GetJSON("/v1/health/service/web?passing", &instances); err != nil || want != (len(instances) > 0) {
				return fmt.Errorf("%d instances, %v", len(instances), err)
			}
			return nil
		})
	}
	passing(true)
	r.follow(client, "maint -enable")
	passing(false)
	r.follow(client, "systemctl stop")
	r.until(s2, "lictor members", `client .* left`)
	harness.WantMatch(t, "maintenance after a restart", r.follow(client, "start lictor\n$ lictor maint"), "new disk")
	r.follow(client, "maint -disable")
	passing(true)

	r.follow(client, "systemctl disable")
	r.until(s2, "lictor members", `client .* left`)
	passing(false)
	_, err := client.Wait()
	harness.Must(t, err)
	r.sh(client, "systemctl start lictor") // the next boot, if the unit were still enabled
	passing(true)

	harness.WantMatch(t, "autopilot", r.follow(s1, "before-maintenance.snap"), `Failure Tolerance: *1`)
	r.follow(s1, "systemctl stop")
	r.until(s2, "lictor health || true", "server-1 has been lost")
	prometheus.finds(`ALERTS{alertname="LictorServerLost", alertstate="firing", server="server-1"}`)
	for _, q := range dashboardQueries(t) {
		if strings.Contains(q.expr, "dns") {
			continue // nobody has asked
		}
		prometheus.finds(strings.NewReplacer("$datacenter", "dc1", "$__rate_interval", "1m").Replace(q.expr))
	}
	r.follow(s1, "systemctl start lictor\n```")
	r.follow(s1, "until lictor")
	r.until(s1, "lictor health", "Everything is healthy")
	prometheus.finds(`absent(ALERTS{severity="critical"})`)
	r.allFollowed()

	r.open("quorum.md")
	for _, s := range []*harness.Agent{s2, s3} {
		s.Kill()
		harness.Must(t, os.RemoveAll(s.DataDir()))
	}
	r.follow(s1, "systemctl stop")
	r.follow(s1, "peers.json")
	r.follow(s1, "systemctl start")
	r.until(s1, r.block("list-peers"), `server-1 .* leader`)
	r.until(client, "lictor kv get greeting", "hello")
	r.addServers(s1, s2, s3)
	r.until(s1, "lictor health", "Everything is healthy")
	r.allFollowed()

	r.open("restore.md")
	r.follow(s1, "snapshot save")
	r.sh(client, "lictor kv put later lost")
	restore := func(caFlag string) {
		for _, s := range []*harness.Agent{s1, s2, s3} {
			s.Kill()
			harness.Must(t, os.RemoveAll(s.DataDir()))
		}
		r.open("restore.md")
		prometheus.finds(`ALERTS{alertname="LictorNoLeader", alertstate="firing"}`)
		r.sh(s1, strings.Replace(r.block("systemctl enable"), "-ca-key=ca-key.pem", caFlag, 1))
		harness.WantMatch(t, "the restored services", r.sh(s1, "lictor catalog services"), `(?m)^web$`)
	}
	restore("-ca-key=ca-key.pem")
	r.until(client, "lictor kv get -recurse", `^greeting:hello\n$`)
	r.addServers(s1, s2, r.machine(c.AddServer("server-4")))
	r.open("restore.md")
	r.until(s1, r.block("force-leave"), "Everything is healthy")
	r.until(s1, "lictor members", `(?m)^client +\S+ +alive`) // its calls work before gossip has told the new servers of it
	harness.WantMatch(t, "the proof", r.sh(s1, "lictor encryption verify"), "Strict: all 4 live members")
	passing(true)

	c.Agents()[4].Kill()
	restore("-new-ca")
	r.follow(s1, "-uses=200")
	r.sh(client, "systemctl stop lictor\nlictor agent -retry-join=10.0.0.1 -join-token-file=token")
	harness.WantLog(t, client, 0, "This agent is rejoining with the new join token")
	r.until(client, "lictor kv get greeting", "hello")
	r.allFollowed()
}

// guideReader types commands on the machines of a cluster. All of them have the same working folder.
type guideReader struct {
	t      *testing.T
	c      *harness.Cluster
	env    []string
	text   string          // the open guide
	unread map[string]bool // the blocks of commands of the opened guides: true if they have not been run
}

// machine gives an agent the configuration that the guides assume.
func (r *guideReader) machine(a *harness.Agent) *harness.Agent {
	a.Alone = true
	a.Set(harness.Keys{
		"acl":       harness.Keys{"enabled": true, "default_policy": "deny"},
		"ports":     harness.Keys{"https": 8501},
		"telemetry": harness.Keys{"prometheus_retention_time": "2m", "disable_hostname": true},
	})
	if a.Server {
		a.Set(harness.Keys{"autopilot": harness.Keys{"cleanup_dead_servers": true}})
	}
	return a
}

func (r *guideReader) open(guide string) {
	b, err := os.ReadFile("../../docs/guides/" + guide)
	harness.Must(r.t, err)
	r.text = string(b)
	for _, m := range sample.FindAllStringSubmatch(r.text, -1) {
		if _, known := r.unread[m[2]]; m[1] == "sh" && !known {
			r.unread[m[2]] = true
		}
	}
}

func (r *guideReader) allFollowed() {
	r.t.Helper()
	for block, unread := range r.unread {
		if unread {
			r.t.Errorf("no test runs:\n%s", block)
		}
	}
}

// block searches the open guide for the text part, and returns the first block of code that has it.
func (r *guideReader) block(part string) string {
	r.t.Helper()
	for _, m := range sample.FindAllStringSubmatch(r.text, -1) {
		if strings.Contains(m[0], part) {
			r.unread[m[2]] = false
			return commandsOf(m)
		}
	}
	r.t.Fatalf("the guide has no block with %q", part)
	return ""
}

// follow runs a block of the open guide on the machine of a.
func (r *guideReader) follow(a *harness.Agent, part string) string {
	r.t.Helper()
	return r.sh(a, r.block(part))
}

// addServers adds two servers with join tokens, and waits until they are voters.
func (r *guideReader) addServers(first, second, third *harness.Agent) {
	r.t.Helper()
	r.sh(first, "lictor join-token create -server -uses=2 > server-token")
	for _, s := range []*harness.Agent{second, third} {
		r.sh(s, "lictor agent -retry-join=10.0.0.1 -join-token-file=server-token")
	}
	r.until(first, "lictor operator autopilot state", `Failure Tolerance: *1`)
}

func (r *guideReader) sh(a *harness.Agent, commands string) string {
	r.t.Helper()
	out, err := r.try(a, commands)
	harness.Must(r.t, err)
	return out
}

// until repeats commands until they succeed with an output that matches expr.
func (r *guideReader) until(a *harness.Agent, commands, expr string) {
	r.t.Helper()
	harness.Await(r.t, expr, func() error {
		out, err := r.try(a, commands)
		if err == nil && !regexp.MustCompile(expr).MatchString(out) {
			err = fmt.Errorf("%s printed:\n%s", commands, out)
		}
		return err
	})
}

// try runs commands line by line, with the folders and addresses of the test. The harness takes the place of systemd.
func (r *guideReader) try(a *harness.Agent, commands string) (out string, err error) {
	here := strings.NewReplacer(
		"lictor init", "lictor init -server -hcl='acl { enabled = true }' -data-dir="+a.DataDir()+" -bind="+a.IP+" -node="+a.Name,
		"sudo -u lictor ", "", " -o lictor", "", " -config-dir=/etc/lictor.d", "", "/var/lib/lictor", a.DataDir(), "$PWD", r.c.Dir,
		"10.0.0.1", r.c.IP(1), "127.0.0.1", r.c.IP(99), "-join-token-file=", "-join-token-file="+r.c.Dir+"/",
	)
	for line := range strings.Lines(here.Replace(commands)) {
		switch words := strings.Fields(line); words[0] + " " + words[1] {
		case "lictor agent":
			err = r.start(a, words[2:]...)
		case "systemctl start", "systemctl enable":
			err = r.start(a)
		case "systemctl disable": // no machine boots
		case "systemctl stop":
			_, err = a.Stop(syscall.SIGTERM)
		default:
			var b []byte
			b, err = r.shell(a, line)
			out += string(b)
		}
		if err != nil {
			return out, fmt.Errorf("%s: %s: %w\n%s", a.Name, line, err, out)
		}
	}
	return out, nil
}

// start starts an agent, and waits until it knows a leader. That needs no token.
func (r *guideReader) start(a *harness.Agent, flags ...string) error {
	if err := a.Launch(flags...); err != nil {
		return err
	}
	return harness.Poll(a.Name+" to know a leader", func() error {
		var leader string
		if err := a.GetJSON("/v1/status/leader", &leader); err != nil || leader == "" {
			return fmt.Errorf("it says %q, %v", leader, err)
		}
		return nil
	})
}

func (r *guideReader) shell(a *harness.Agent, line string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), harness.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", line)
	cmd.Dir = r.c.Dir
	cmd.Env = slices.Concat([]string{"PATH=" + r.c.BinDir() + ":" + os.Getenv("PATH"), "LICTOR_RPC_ADDR=" + a.Addr(harness.LocalPort)}, r.env)
	return cmd.CombinedOutput()
}

// prometheus is a real Prometheus. Its address is "" if the machine has none.
type prometheus struct {
	t    *testing.T
	addr string
}

// startPrometheus starts Prometheus with the configuration of the open guide.
func (r *guideReader) startPrometheus(servers ...*harness.Agent) prometheus {
	t := r.t
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Log("prometheus is not installed, so no alert is tested")
		return prometheus{}
	}
	settings := "global: {evaluation_interval: 5s}\n" + r.block("scrape_configs")
	for i, s := range servers {
		settings = strings.Replace(settings, fmt.Sprintf("10.0.0.%d:8501", i+1), s.Addr(harness.HTTPSPort), 1)
	}
	ca, err := servers[0].Get("/v1/connect/ca/roots?pem=true")
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(filepath.Join(r.c.Dir, "ca.pem"), ca, 0o600))
	rules, err := os.ReadFile(alertsFile)
	harness.Must(t, err)
	harness.Must(t, os.WriteFile(filepath.Join(r.c.Dir, "alerts.yml"), rules, 0o600))
	harness.Must(t, os.WriteFile(filepath.Join(r.c.Dir, "prometheus.yml"), []byte(settings), 0o600))
	p := prometheus{t, r.c.IP(98) + ":9090"}
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", "--log.level=warn", "--web.listen-address="+p.addr)
	cmd.Dir, cmd.Stderr = r.c.Dir, t.Output()
	harness.Must(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	p.finds(fmt.Sprintf("sum(up) == %d", len(servers)))
	return p
}

// finds waits until a query has a result.
func (p prometheus) finds(query string) {
	if p.addr == "" {
		return
	}
	p.t.Helper()
	harness.Await(p.t, query, func() error {
		resp, err := http.PostForm("http://"+p.addr+"/api/v1/query", url.Values{"query": {query}})
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		var answer struct{ Data struct{ Result []any } }
		if err != nil || json.Unmarshal(b, &answer) != nil || len(answer.Data.Result) == 0 {
			return fmt.Errorf("the answer is %s, %v", b, err)
		}
		return nil
	})
}

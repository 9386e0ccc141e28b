package pages

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"html"
	"io"
	"maps"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness"
)

var screenshots = flag.String("screenshots", "", "`folder` for pictures of the pages")

// TestScreenshots makes the pictures of the README. They are to be looked at, so only make screenshots runs it.
func TestScreenshots(t *testing.T) {
	if *screenshots == "" {
		t.Skip("make screenshots runs it")
	}
	t.Run("secure", secureScreenshot)
	t.Run("pages", pageScreenshots)
	t.Run("lost", lostScreenshots)
	t.Run("outage", outageScreenshots)
	t.Run("clients", clientScreenshots)
	t.Run("datacenters", datacenterScreenshots)
	t.Run("large", largeScreenshots)
	t.Run("crowded", crowdedScreenshots)
	t.Run("access", accessScreenshots)
}

// secureScreenshot runs lictor secure in a plaintext cluster, and makes a picture of what a terminal shows.
func secureScreenshot(t *testing.T) {
	c := cluster(t)
	a := c.AddServer("server-1")
	c.AddServer("server-2")
	c.AddServer("server-3")
	c.AddClient("web-1")
	c.AddClient("web-2")
	for _, each := range c.Agents() {
		config(t, each, keys{"bootstrap_expect": map[bool]int{true: 3}[each.Server]})
	}
	must(t, c.StartAll())
	bin, err := harness.Binary()
	must(t, err)
	secure := exec.Command(filepath.Join(bin, "lictor"), "secure", "-http-addr="+a.Addr(harness.HTTPPort))
	secure.Stdin = strings.NewReader("y\n")
	out, err := secure.CombinedOutput()
	if err != nil {
		t.Fatalf("lictor secure has failed: %v\n%s", err, out)
	}
	const question = "[y/N] "
	shown := "$ lictor secure\n" + strings.Replace(string(out), question, question+"y\n", 1) // as the operator sees the answer
	b := open(t, a)
	b.do(chromedp.EmulateViewport(1280, 900, chromedp.EmulateScale(1.5)),
		chromedp.Navigate("data:text/html;charset=utf-8,"+url.PathEscape(`<body style="margin:0"><pre style="display:inline-block;margin:0;padding:20px 24px;`+
			`font:15px/1.45 monospace;color:#e6e6e6;background:#1c1f26">`+html.EscapeString(strings.TrimSpace(shown)))))
	b.shoot("secure", chromedp.Screenshot(chromedp.CSS("pre"))) // the one in docs/pictures
}

// shoot writes a picture.
func (b *browser) shoot(name string, picture chromedp.Action[[]byte]) {
	b.t.Helper()
	png, err := chromedp.Run(b.ctx, picture)
	must(b.t, err)
	must(b.t, os.WriteFile(filepath.Join(*screenshots, name+".png"), png, 0o644))
}

// scheme chooses between the light and the dark colours.
func (b *browser) scheme(name string) {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: name}}})
	must(b.t, err)
}

// shootFront makes a picture of the front page for docs/pictures.
func (b *browser) shootFront(name string, wait ...string) {
	b.t.Helper()
	b.scheme("light")
	b.do(chromedp.EmulateViewport(960, 100)) // wide enough for the menu to stand beside the logo
	b.visit("")
	b.reads(wait...)
	b.visit("") // nothing is marked as new
	b.do(chromedp.SetAttributeValue(chromedp.CSS("footer"), "hidden", ""))
	b.shoot(name, chromedp.Screenshot(chromedp.CSS("body")))
}

// shootAll makes pictures of pages, light and dark, on a wide screen and on a phone.
func (b *browser) shootAll(scene string, pages ...string) {
	b.t.Helper()
	for _, scheme := range []string{"light", "dark"} {
		b.scheme(scheme)
		for _, width := range []int64{1280, 390} {
			b.do(chromedp.EmulateViewport(width, 844))
			for _, page := range pages {
				b.visit(page)
				words := strings.FieldsFunc(strings.TrimSuffix(page, "dc=dc2"), func(r rune) bool { return strings.ContainsRune("/?=&", r) })
				name := cmp.Or(strings.Join(words, "-"), "overview")
				b.shoot(fmt.Sprintf("%s-%s-%s-%d", scene, name, scheme, width), chromedp.FullScreenshot(100))
			}
		}
	}
}

func pageScreenshots(t *testing.T) {
	c := cluster(t)
	a := c.AddServer("server-1")
	c.AddServer("server-2")
	c.AddServer("server-3")
	for _, name := range []string{"web-1", "web-2", "web-3", "db-1", "worker-1"} {
		c.AddClient(name)
	}
	for _, each := range c.Agents() {
		config(t, each, keys{"bootstrap_expect": map[bool]int{true: 3}[each.Server]})
	}
	must(t, c.StartAll())
	b := open(t, a)
	b.shootAll("empty", "", "services", "keys", "nodes/web-1", "encryption")
	_, err := a.Do("PUT", "/v1/operator/secure", []byte(`{"Target":"strict"}`))
	must(t, err)
	for _, each := range c.Agents() {
		name, _, _ := strings.Cut(each.Name, "-")
		put(t, each, "/v1/agent/service/register", keys{"Name": name, "Port": 8080, "Tags": []string{"v2"}, "Check": keys{"CheckID": "answers", "Name": "answers", "TTL": "1h", "Status": "passing", "Notes": "GET /health"}})
	}
	for _, key := range []string{"config/web/title", "config/web/workers", "config/db/primary", "feature/dark-mode"} {
		_, err := a.Do("PUT", "/v1/kv/"+key, []byte("on"))
		must(t, err)
	}
	b.shootFront("overview-healthy", "Everything is healthy", "All traffic between agents")
	b.shootAll("healthy", "", "encryption")

	agent := func(name string) *harness.Agent {
		found, err := c.Agent(name)
		must(t, err)
		return found
	}
	put(t, agent("web-2"), "/v1/agent/check/update/answers", keys{"Status": "critical", "Output": "HTTP GET http://10.0.3.12:8080/health: 503 Service Unavailable\nOutput: the database does not answer"})
	put(t, agent("db-1"), "/v1/agent/check/update/answers", keys{"Status": "warning", "Output": "the oldest backup that can be read is from yesterday"})
	agent("worker-1").Kill()
	b.shootFront("overview-broken", "3 services and 1 node")
	b.shootAll("broken", "", "services", "services/web", "nodes", "cluster", "nodes/web-2", "nodes/worker-1", "keys", "keys/config/", "keys/config/?delete", "keys/config/web/title", "encryption", "access")
	must(t, agent("worker-1").Start()) // the test ends with a healthy cluster
}

// eachPage returns a page of each kind, for what furnish has made on an agent.
func eachPage(a *harness.Agent) []string {
	return []string{"", "services", "services/web", "nodes", "nodes/" + a.Name, "cluster", "keys/prod/", "keys/prod/?delete", "keys/prod/leader", "encryption", "access"}
}

// furnish gives an agent a service, and a session that locks one of some keys.
func furnish(t *testing.T, a *harness.Agent) {
	t.Helper()
	put(t, a, "/v1/agent/service/register", keys{"Name": "web", "Port": 8080, "Check": keys{"Name": "answers", "TTL": "1h", "Status": "passing"}})
	put(t, a, "/v1/kv/prod/workers", 8)
	var session struct{ ID string }
	poll(t, "a session", func() error {
		answer, err := a.Do("PUT", "/v1/session/create", []byte(`{"Name":"leader of web","TTL":"1h"}`))
		return errors.Join(err, json.Unmarshal(answer, &session))
	})
	put(t, a, "/v1/kv/prod/leader?acquire="+session.ID, a.Name)
}

// lostScreenshots shows a cluster that has lost one of three servers, with a node in maintenance. At last the agent that
// serves the pages goes, too.
func lostScreenshots(t *testing.T) {
	c := cluster(t)
	servers := []*harness.Agent{c.AddServer("server-1"), c.AddServer("server-2"), c.AddServer("server-3")}
	for _, s := range servers {
		config(t, s, keys{"bootstrap_expect": 3})
	}
	a, resting := c.AddClient("web-1"), c.AddClient("web-2")
	must(t, c.StartAll())
	put(t, a, "/v1/kv/prod/workers", 8) // there is a leader
	_, err := servers[0].Do("PUT", "/v1/operator/secure", []byte(`{"Target":"strict"}`))
	must(t, err)
	furnish(t, a)
	furnish(t, resting)
	put(t, resting, "/v1/agent/maintenance?enable=true&reason=new+disk,+back+at+noon", nil)
	b := open(t, a)
	b.visit("")
	b.reads("All traffic between agents", "new disk")
	b.shootAll("maintenance", "", "nodes/web-2")
	put(t, a, "/v1/operator/encryption/verify", keys{})
	servers[2].Kill()
	b.visit("")
	b.reads("server-3 has been lost")
	b.shootAll("lost", append(eachPage(a), "nodes/server-3", "docs", "docs/guides/servers.md")...)

	b.scheme("light")
	b.visit("")
	a.Kill()
	b.do(use(css("#stale"), ""))
	for _, width := range []int64{1280, 390} {
		b.do(chromedp.EmulateViewport(width, 844))
		b.shoot(fmt.Sprint("no-agent-light-", width), chromedp.FullScreenshot(100))
	}
}

// outageScreenshots shows a cluster without a leader, and then without servers.
func outageScreenshots(t *testing.T) {
	servers, client := threeServers(t, false)
	servers[1].Kill()
	servers[2].Kill()
	b := open(t, client)
	b.visit("cluster")
	b.reads("This page may be out of date", "2 nodes are not healthy")
	b.shootAll("no-leader", "", "services", "services/web", "nodes", "nodes/web-1", "cluster")
	servers[0].Kill()
	b.shootAll("no-servers", "", "services", "nodes", "cluster")
}

// clientScreenshots shows 200 clients. One is a whole agent. The others only gossip, with its tags, so that a small machine
// can run them.
func clientScreenshots(t *testing.T) {
	c := cluster(t)
	server, a := c.AddServer("server"), c.AddClient("web-000")
	config(t, server, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	furnish(t, a)
	var self struct{ Member serf.Member }
	must(t, a.GetJSON("/v1/agent/self", &self))
	for i := 1; i < 200; i++ {
		cfg := serf.DefaultConfig()
		cfg.Init()
		cfg.NodeName, cfg.LogOutput = fmt.Sprintf("%s-%03d", []string{"web", "db", "worker"}[i%3], i), io.Discard
		maps.Copy(cfg.Tags, self.Member.Tags)
		cfg.Tags["id"] = fmt.Sprintf("00000000-0000-0000-0000-%012d", i)
		m := cfg.MemberlistConfig
		m.BindAddr, m.BindPort, m.LogOutput, m.ProbeInterval, m.GossipInterval = c.IP(10+i), int(self.Member.Port), io.Discard, time.Hour, time.Hour
		member, err := serf.Create(cfg)
		must(t, err)
		t.Cleanup(func() { member.Shutdown() })
		poll(t, cfg.NodeName+" to join", func() error {
			_, err := member.Join([]string{server.IP, a.IP}, true)
			return err
		})
		place := []float64{0.002*float64(i%3) + rand.NormFloat64()/3000, rand.NormFloat64() / 3000, 0, 0, 0, 0, 0, 0}
		put(t, server, "/v1/coordinate/update", keys{"Node": cfg.NodeName, "Coord": keys{"Vec": place, "Error": 0.1, "Height": 0.0001}})
	}
	b := open(t, a)
	b.visit("cluster")
	b.reads("200 clients", "Distances")
	b.shootAll("clients", append(eachPage(a), "nodes?q=db-01")...)
}

// datacenterScreenshots shows dc2 through an agent of dc1.
func datacenterScreenshots(t *testing.T) {
	c := cluster(t)
	near, far := c.AddServer("a1"), c.AddServer("b1")
	far.Set(keys{"datacenter": "dc2", "retry_join_wan": []string{near.IP}, "retry_interval_wan": "500ms"})
	for _, a := range c.Agents() {
		config(t, a, keys{"bootstrap_expect": 1})
	}
	must(t, c.StartAll())
	furnish(t, far)
	b := open(t, near)
	b.visit("?dc=dc2")
	b.reads("The leader is b1")
	b.shootAll("dc1", "", "encryption")
	pages := eachPage(far)
	for i, page := range pages {
		if strings.Contains(page, "?") {
			pages[i] += "&dc=dc2"
		} else {
			pages[i] += "?dc=dc2"
		}
	}
	b.shootAll("dc2", pages...)
}

// largeScreenshots shows 5,000 services on 100 nodes. Some fail, and some have long names.
func largeScreenshots(t *testing.T) {
	c := cluster(t)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	var ops []keys
	for i := range 100 {
		ops = append(ops, keys{"Node": keys{"Verb": "set", "Node": keys{"Node": fmt.Sprintf("node-%03d", i), "Address": fmt.Sprintf("10.0.0.%d", i)}}})
	}
	for i := range 5000 {
		name, node := fmt.Sprintf("service-%04d", i), fmt.Sprintf("node-%03d", i%100)
		if i%1000 == 7 {
			name = fmt.Sprintf("a-service-with-a-name-that-somebody-has-generated-from-the-branch-and-the-region-%d-eu-central-1", i)
		}
		ops = append(ops, keys{"Service": keys{"Verb": "set", "Node": node, "Service": keys{"ID": name, "Service": name, "Port": 80, "Tags": []string{"v1", "blue"}}}})
		if i%70 == 7 {
			ops = append(ops, keys{"Check": keys{"Verb": "set", "Check": keys{"Node": node, "CheckID": name, "ServiceID": name, "Name": "answers", "Status": []string{"critical", "warning"}[i/70%2], "Output": "dial tcp 10.0.0.7:80: connect: connection refused"}}})
		}
	}
	for len(ops) > 0 {
		n := min(len(ops), 100)
		put(t, a, "/v1/txn", ops[:n])
		ops = ops[n:]
	}
	open(t, a).shootAll("large", "", "services", "nodes", "cluster")
}

// crowdedScreenshots shows 200 services and 2,000 keys, and the warning about broken JSON. Long lists are cut off.
func crowdedScreenshots(t *testing.T) {
	b := open(t, crowded(t))
	for scheme, width := range map[string]int64{"light": 1280, "dark": 390} {
		b.scheme(scheme)
		b.do(chromedp.EmulateViewport(width, 900))
		shoot := func(page string) {
			words := strings.FieldsFunc(page, func(r rune) bool { return strings.ContainsRune("/?=&+", r) })
			b.shoot(fmt.Sprintf("crowded-%s-%s-%d", strings.Join(words, "-"), scheme, width), chromedp.CaptureScreenshot())
		}
		for _, page := range crowdedPages {
			b.visit(page)
			shoot(page)
		}
		b.visit("keys/config/shop")
		b.fill(`textarea`, strings.Replace(settings, "8,", "8", 1))
		b.click("Save in dc1")
		shoot("warning")
		b.fill(`textarea`, "[\n"+strings.Repeat("  \"fine\",\n", 1200)+"  broken,\n"+strings.Repeat("  \"fine\",\n", 50)+"  0\n]")
		b.click("Save in dc1")
		shoot("warning-far-down")
	}
}

func accessScreenshots(t *testing.T) {
	a := guarded(t)
	b := open(t, a)
	pages := []string{"", "services", "cluster", "keys", "keys/secret", "encryption", "access"}
	b.shootAll("logged-out", append(pages, "access?next=%2Fui%2Fkeys")...)
	b.visit("access")
	b.fill(`input[name=token]`, rootToken)
	b.press(`main button`)
	b.shootAll("logged-in", pages...)
	policy, role, token := someRights(t, a)
	b.shootAll("rights", "access", "access/policies", "access/roles", "access/who?q=app/db", "access/tokens?new",
		policy, policy+"?edit", policy+"?delete", role, token, token+"?edit", token+"?delete")

	b.scheme("light")
	for _, width := range []int64{1280, 390} {
		b.do(chromedp.EmulateViewport(width, 844))
		b.visit("keys/secret")
		b.write(`textarea`, "new ")
		b.forgetLogin()
		b.click("Save in dc1")
		b.shoot(fmt.Sprint("refused-form-light-", width), chromedp.FullScreenshot(100))
		b.fill(`input[name=token]`, rootToken)
		b.click("Save in dc1")
		b.shoot(fmt.Sprint("saved-light-", width), chromedp.FullScreenshot(100))
	}
}

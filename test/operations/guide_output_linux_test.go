package operations

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

var update = flag.Bool("update", false, "let TestGuideOutput write the output that differs into the guides")

const guidesFolder = "../../docs/guides"

// stories set up the clusters that the guides describe, and type the commands of their console blocks.
var stories = map[string]struct {
	guides string
	tell   func(*site, shownGuides)
}{
	"first-cluster": {"first-cluster", firstClusterStory},
	"use":           {"servers join-tokens production tokens locked-out keys services dns outages maintenance", useStory},
	"operate":       {"certificates https key-rotation backups restore-backup restore stolen-machine lost-server quorum", operateStory},
	"secure":        {"encryption check-encryption", secureStory},
	"by-hand":       {"own-certificates encryption-by-hand", byHandStory},
	"report":        {"access-control", reportStory},
	"datacenters":   {"datacenters", datacentersStory},
	"takeover":      {"moving", takeoverStory},
}

// TestGuideOutput checks that each command in a console block of the guides prints what stands below it.
func TestGuideOutput(t *testing.T) {
	if !*guides {
		t.Skip("make test-guides runs it")
	}
	for name, story := range stories {
		t.Run(name, func(t *testing.T) {
			s, shown := newSite(t), shownGuides{}
			for guide := range strings.FieldsSeq(story.guides) {
				shown[guide] = &shownGuide{t: t, file: filepath.Join(guidesFolder, guide+".md")}
			}
			story.tell(s, shown)
			for _, g := range shown {
				for _, e := range exchanges(g.read())[g.typed:] {
					t.Errorf("%s: no test types %s", g.file, e.command)
				}
			}
		})
	}
}

func TestEachGuideWithOutputHasAStory(t *testing.T) {
	var told []string
	for story := range maps.Values(stories) {
		told = append(told, strings.Fields(story.guides)...)
	}
	files, _ := filepath.Glob(guidesFolder + "/*.md") // only a wrong pattern is an error
	for _, file := range files {
		g := &shownGuide{t: t, file: file}
		if len(exchanges(g.read())) > 0 && !slices.Contains(told, strings.TrimSuffix(filepath.Base(file), ".md")) {
			t.Errorf("%s shows output that no story checks", file)
		}
	}
}

func TestReadmeShowsCheckedOutput(t *testing.T) {
	readme, guide := shownGuide{t: t, file: "../../README.md"}, shownGuide{t: t, file: guidesFolder + "/encryption.md"}
	for _, e := range exchanges(readme.read()) {
		if !strings.Contains(guide.read(), "$ "+e.command+e.output+"```") {
			t.Errorf("the README's output of %s differs from that in %s, which a story checks", strings.TrimSpace(e.command), guide.file)
		}
	}
}

func firstClusterStory(s *site, shown shownGuides) {
	m, g := s.add("laptop"), shown["first-cluster"]
	m.sh(strings.TrimSpace(g.block("-authority")) + " >log 2>&1 &")
	m.until("lictor operator raft list-peers", "leader")
	m.sh(strings.TrimSpace(g.block("-join-token-file")) + " >>log 2>&1 &")
	g.awaits(m, "terrier .* alive")
	g.awaits(m, "Everything is strict")
}

func useStory(s *site, shown shownGuides) {
	servers, web := productionCluster(s)
	s1 := servers[0]
	shown["servers"].awaits(s1, `Failure Tolerance: *1`)
	shown["join-tokens"].types(s1, 1)
	shown["production"].awaits(s1, "Everything is healthy")

	s1.write("app.hcl", shown["tokens"].block("key_prefix"))
	shown["tokens"].types(s1, 3)
	s1.copyTo(web, "app.token")
	web.sh("export LICTOR_HTTP_TOKEN_FILE=app.token\n")
	shown["locked-out"].types(web, 1)
	shown["keys"].types(web, 2)
	web.sh("lictor lock app/leader true") // the sample token permits it

	s1.copyTo(web, "management-token")
	web.sh("export LICTOR_HTTP_TOKEN_FILE=management-token\n")
	s1.sh((&shownGuide{t: s1.t, file: guidesFolder + "/access-control.md"}).block("builtin/dns"))
	web.sh("touch health; busybox httpd -f -p 8080 >/dev/null 2>&1 & echo $! >httpd")
	web.write("web.json", shown["services"].block(`"service"`))
	shown["services"].types(web, 1)
	shown["services"].awaits(web, "passing")
	shown["services"].awaits(s1, "8080")
	shown["dns"].awaits(s1, "10.0.0.4")

	web.sh("kill $(cat httpd)")
	shown["outages"].awaits(s1, "connection refused")
	web.sh("lictor maint -enable -reason='new disk'; systemctl stop lictor; : >log")
	shown["maintenance"].types(web, 2)
}

func operateStory(s *site, shown shownGuides) {
	servers, _ := productionCluster(s)
	s1 := servers[0]
	shown["certificates"].awaits(s1, "4 of 4")
	s1.sh("lictor secure -api -yes")
	shown["https"].types(s1, 2)
	shown["key-rotation"].types(s1, 1)

	for _, m := range servers {
		m.write("backup.hcl", shown["backups"].block("interval"))
		m.sh("install -m 644 backup.hcl /etc/lictor.d; lictor reload")
	}
	shown["backups"].awaits(s1, `\.snap`)
	shown["restore-backup"].types(s1, 2)

	spare := s.add("spare")
	s1.sh(shown["restore"].block("snapshot save"))
	s1.copyTo(spare, "backup.snap")
	s1.copyTo(spare, "ca-key.pem")
	spare.sh("grep -v retry_join server.hcl >/etc/lictor.d/server.hcl")
	shown["restore"].types(spare, 1)
	spare.sh("! find /var/lib/lictor ! -user lictor | grep .")

	s1.until("lictor health", "Everything is healthy")
	shown["stolen-machine"].types(s1, 1)

	servers[2].sh("systemctl stop lictor")
	shown["lost-server"].awaits(s1, "server-3 has been lost")
	s1.until("lictor operator raft list-peers", `^(.*\n){3}$`)
	servers[1].sh("systemctl stop lictor")
	shown["quorum"].awaits(s1, "(?s)No cluster leader.*Start server-2")
}

func secureStory(s *site, shown shownGuides) {
	s1 := s.start("server-1", plainServer)
	s.start("server-2", plainServer)
	s.start("server-3", plainServer)
	s.start("web-1", plainClient)
	s1.until("lictor operator autopilot state", `Failure Tolerance: *1`)
	shown["encryption"].awaits(s1, "")
	shown["encryption"].types(s1, 1)
	shown["check-encryption"].awaits(s1, "Strict: all")
}

func byHandStory(s *site, shown shownGuides) {
	const ready = plainServer + `
encrypt = "` + harness.GossipKey + `"
encrypt_verify_incoming = false
encrypt_verify_outgoing = false`
	s1 := s.start("server-1", ready)
	s.start("server-2", ready)
	s.start("server-3", ready)
	shown["own-certificates"].types(s1, 2)
	shown["encryption-by-hand"].awaits(s1, "0 of 3 agents")
}

func reportStory(s *site, shown shownGuides) {
	const report = `
acl { enabled = true, default_policy = "deny", mode = "report" }`
	s1 := s.start("server-1", singleServer+report)
	s1.until("lictor acl bootstrap -token-sink-file=management-token", "")
	s1.sh("export LICTOR_HTTP_TOKEN_FILE=management-token\n")
	web := s.start("web-1", plainClient+report)
	web.until("curl -s 127.0.0.1:8500/v1/status/leader", "8300")
	web.sh("lictor kv put app/x 1")
	shown["access-control"].awaits(s1, "app/x")
}

func datacentersStory(s *site, shown shownGuides) {
	s1 := s.start("server-1", singleServer)
	s.machines = 4 // the next address is the one in the guide
	s.start("server-4", singleServer+"\ndatacenter = \"dc2\"")
	shown["datacenters"].types(s1, 1)
	shown["datacenters"].awaits(s1, "dc2")
}

func takeoverStory(s *site, shown shownGuides) {
	consul := harness.Consul(s.t)
	var m *machine
	for _, name := range []string{"server-1", "server-2", "server-3"} {
		m = s.add(name)
		m.write("consul.hcl", plainServer+"\ndisable_update_check = true")
		m.sh(consul + " agent -config-file=consul.hcl >log 2>&1 &")
	}
	m.until("lictor kv put greeting hello", "Success")
	m.until("lictor catalog nodes", `^(.*\n){4}$`)
	shown["moving"].awaits(m, "")
}

const (
	plainClient  = `data_dir = "/var/lib/lictor"` + "\n" + `retry_join = ["10.0.0.1"]`
	plainServer  = plainClient + "\nserver = true\nbootstrap_expect = 3"
	singleServer = `data_dir = "/var/lib/lictor"` + "\nserver = true\nbootstrap_expect = 1"
)

// start adds a machine, and starts an agent with this configuration.
func (s *site) start(name, config string) *machine {
	m := s.add(name)
	m.write("lictor.hcl", config)
	m.sh("install -m 644 lictor.hcl /etc/lictor.d; systemctl start lictor")
	return m
}

// productionCluster returns the cluster of servers.md. The first server leads, and its shell has the management token.
func productionCluster(s *site) (servers []*machine, client *machine) {
	s1 := s.add("server-1")
	const steadyLeader = "echo 'performance { raft_multiplier = 5 }' >/etc/lictor.d/steady.hcl; "
	s1.sh(steadyLeader + "install -m 644 server.hcl /etc/lictor.d; lictor init -config-dir=/etc/lictor.d; systemctl start lictor")
	s1.sh("lictor acl bootstrap -token-sink-file=management-token\nexport LICTOR_HTTP_TOKEN_FILE=management-token\n")
	join := func(name, config, flags string) *machine {
		m := s.add(name)
		s1.sh("lictor join-token create " + flags + " >token")
		s1.copyTo(m, "token")
		m.sh(steadyLeader + "install -m 644 " + config + " /etc/lictor.d")
		m.sh("install -m 600 -o lictor token /var/lib/lictor/join-token; systemctl start lictor")
		return m
	}
	servers = []*machine{s1, join("server-2", "server.hcl", "-server"), join("server-3", "server.hcl", "-server")}
	client = join("web-1", "client.hcl", "")
	s1.until("lictor operator autopilot state", `Failure Tolerance: *1`)
	return servers, client
}

// shownGuides are the guides of a story by their names.
type shownGuides map[string]*shownGuide

// shownGuide is a guide whose console blocks a story types from top to bottom.
type shownGuide struct {
	t     *testing.T
	file  string
	typed int // commands so far
}

func (g *shownGuide) read() string {
	b, err := os.ReadFile(g.file)
	harness.Must(g.t, err)
	return string(b)
}

// block returns the first block of code that contains part.
func (g *shownGuide) block(part string) string {
	g.t.Helper()
	return (&guideReader{t: g.t, text: g.read(), unread: map[string]bool{}}).block(part)
}

// types runs the next n commands, each once.
func (g *shownGuide) types(m *machine, n int) {
	g.t.Helper()
	for range n {
		e := g.next()
		printed, _ := m.try(e.command) // a failure shows in the output, and some are intended
		if err := g.compare(e, printed); err != nil {
			g.t.Error(err)
		}
	}
}

// awaits repeats the next command until it prints what the guide shows. The expression says when the output is fit for -update.
func (g *shownGuide) awaits(m *machine, expr string) {
	g.t.Helper()
	e := g.next()
	harness.Await(g.t, "the output in "+g.file, func() error {
		printed, _ := m.try(e.command)
		if !regexp.MustCompile(expr).MatchString(printed) {
			return fmt.Errorf("%s does not print %q:\n%s", e.command, expr, printed)
		}
		return g.compare(e, printed)
	})
}

func (g *shownGuide) next() exchange {
	g.typed++
	return exchanges(g.read())[g.typed-1]
}

var trailingSpace = regexp.MustCompile(`(?m)[ \t]+$`)

func (g *shownGuide) compare(e exchange, printed string) error {
	switch {
	case e.matches(printed):
		return nil
	case !*update:
		return fmt.Errorf("%s shows for %s%s\nbut the command printed\n%s\nTo write that into the guide: make test-guides ARGS=-update",
			g.file, e.command, e.output, printed)
	}
	page := g.read()
	printed = strings.TrimRight(trailingSpace.ReplaceAllString(printed, ""), "\n") + "\n"
	return os.WriteFile(g.file, []byte(page[:e.offset]+printed+page[e.offset+len(e.output):]), 0o644)
}

package upgrade

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

var deaths = flag.Int("deaths", 0, "how often the leader dies in TestPatroni; 0 skips the test")

// patroniConfig has the timers of docs/guides/programs.md, which are shorter than Patroni's defaults. Its arguments are the
// member's name, the address of its agent, its folder, and the folder of PostgreSQL's programs.
const patroniConfig = `
scope: main
name: %[1]s
restapi: {listen: "%[2]s:8008", connect_address: "%[2]s:8008"}
consul: {url: "http://%[2]s:8500", register_service: true}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 6}
  initdb: [no-sync]
  pg_hba: [host all all 127.0.0.0/8 trust, host replication all 127.0.0.0/8 trust]
postgresql:
  listen: "%[2]s:15432"
  connect_address: "%[2]s:15432"
  data_dir: %[3]s/data
  pgpass: %[3]s/pgpass
  bin_dir: %[4]s
  basebackup: {checkpoint: fast}
  authentication: {superuser: {username: postgres}, replication: {username: replicator, password: test}}
  parameters: {unix_socket_directories: %[3]s, fsync: "off"}
`

// What Patroni logs at the end of a loop in which the agent has answered.
const (
	primaryLoop = "the leader with the lock"
	replicaLoop = "a secondary, and following a leader"
)

// Patroni keeps its primary while all agents are upgraded, and while the leader dies again and again: see make test-patroni.
// The agents have their default timers. They begin with the program in LICTOR_TEST_OLD, if that is set.
func TestPatroni(t *testing.T) {
	if *deaths == 0 {
		t.Skip("make test-patroni runs it")
	}
	postgres, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if _, err := exec.LookPath("patroni"); err != nil || postgres == nil {
		t.Skip("This test needs Debian's packages patroni, python3-consul and postgresql")
	}
	c := harness.NewChecked(t)
	p := &patroniCluster{T: t, c: c, bin: filepath.Dir(postgres[0])}
	for _, name := range []string{"s1", "s2", "s3"} {
		c.AddServer(name).Set(harness.Keys{"bootstrap_expect": 3, "autopilot": harness.Keys{"cleanup_dead_servers": true}})
	}
	clients := []*harness.Agent{c.AddClient("c1"), c.AddClient("c2")}
	old := os.Getenv("LICTOR_TEST_OLD")
	for _, a := range c.Agents() {
		a.Set(harness.Keys{"performance": harness.Keys{}})
		if old != "" {
			harness.RunOlder(a, old)
		}
	}
	harness.Must(t, c.StartAll())
	p.agent = clients[0]
	p.awaitServers()
	p.primary = p.startMember(clients[0], primaryLoop)
	p.replica = p.startMember(clients[1], replicaLoop)
	p.sql("create table events (name text)")
	harness.Await(t, "both members to be healthy services", func() error {
		var services []api.ServiceEntry
		if err := p.agent.GetJSON("/v1/health/service/main?passing", &services); err != nil || len(services) != 2 {
			return fmt.Errorf("%d are, %v", len(services), err)
		}
		return nil
	})
	p.before = p.state()

	if old != "" { // with the signals of packaging/scripts/preinstall.sh
		p.restartAll("upgrade", syscall.SIGTERM, syscall.SIGKILL)
	}
	for i := range *deaths {
		leader := p.leader()
		if i%2 == 0 {
			leader.Kill()
			p.survives(leader.Name + " is killed")
			harness.Must(t, leader.Start())
		} else {
			harness.Must(t, leader.Signal(syscall.SIGSTOP))
			p.survives(leader.Name + " is frozen")
			harness.Must(t, leader.Signal(syscall.SIGCONT))
		}
		p.awaitServers()
	}
	p.restartAll("restart", syscall.SIGQUIT, syscall.SIGQUIT)
}

// patroniCluster is two members of Patroni, each with its own client agent.
type patroniCluster struct {
	*testing.T
	c                *harness.Cluster
	bin              string         // the folder of PostgreSQL's programs
	agent            *harness.Agent // of the primary
	primary, replica *harness.Log
	before           string // see state
}

// startMember starts Patroni beside an agent, waits until it has logged role, and returns its log.
func (p *patroniCluster) startMember(a *harness.Agent, role string) *harness.Log {
	dir, err := os.MkdirTemp("", "lictor-patroni-") // another user cannot enter the folder of the test
	harness.Must(p, err)
	p.Cleanup(func() { os.RemoveAll(dir) })
	file := filepath.Join(dir, "patroni.yml")
	harness.Must(p, os.WriteFile(file, fmt.Appendf(nil, patroniConfig, "db-"+a.Name, a.IP, dir, p.bin), 0o644))
	log := &harness.Log{}
	cmd := exec.Command("patroni", file)
	cmd.Dir, cmd.Env = dir, []string{"PATH=/usr/bin:/bin", "HOME=" + dir}
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = log, log, time.Second
	if os.Getuid() == 0 { // PostgreSQL does not run as root
		u, err := user.Lookup("postgres")
		harness.Must(p, err)
		uid, uidErr := strconv.Atoi(u.Uid)
		gid, gidErr := strconv.Atoi(u.Gid)
		harness.Must(p, errors.Join(uidErr, gidErr))
		harness.Must(p, os.Chown(dir, uid, gid))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	}
	harness.Must(p, cmd.Start())
	p.Cleanup(func() {
		if p.Failed() {
			p.Logf("---- log of Patroni at %s ----\n%s", a.Name, log.Tail(80))
		}
		cmd.Process.Signal(syscall.SIGTERM) // Patroni stops PostgreSQL
		cmd.Wait()
	})
	_, err = log.Wait(0, role)
	harness.Must(p, err)
	return log
}

// sql runs a statement on the primary.
func (p *patroniCluster) sql(statement string) string {
	p.Helper()
	psql := exec.Command(filepath.Join(p.bin, "psql"), "-XAt", "-h", p.agent.IP, "-p", "15432", "-U", "postgres", "-c", statement)
	out, err := psql.CombinedOutput()
	if err != nil {
		p.Fatalf("%s: %v: %s", statement, err, out)
	}
	return strings.TrimSpace(string(out))
}

// state returns what a failover, a demotion or a lost service would change.
func (p *patroniCluster) state() string {
	var lock api.KVPairs
	var services []api.ServiceEntry
	harness.Must(p, p.agent.GetJSON("/v1/kv/service/main/leader", &lock))
	harness.Must(p, p.agent.GetJSON("/v1/health/service/main", &services))
	state := fmt.Sprintf("%s has the lock with %s, and runs since %s", lock[0].Value, lock[0].Session, p.sql("select pg_postmaster_start_time()"))
	for _, s := range services {
		state += fmt.Sprintf("; %s %v is %s, created at %d", s.Service.ID, s.Service.Tags, s.Checks.AggregatedStatus(), s.Service.CreateIndex)
	}
	return state
}

var demotion = regexp.MustCompile(`(?i).*(demot|promot).*`)

// survives waits until both members have ended two more loops, of which one has begun after the event. Then nothing may have
// changed, and the primary must take a write.
func (p *patroniCluster) survives(event string) {
	p.Helper()
	begun, primary, replica := time.Now(), p.primary.Mark(), p.replica.Mark()
	harness.Await(p, "Patroni to go on after "+event, func() error {
		if line := demotion.FindString(p.primary.Since(primary) + p.replica.Since(replica)); line != "" {
			p.Fatalf("%s: %s", event, line)
		}
		if strings.Count(p.primary.Since(primary), primaryLoop) < 2 || strings.Count(p.replica.Since(replica), replicaLoop) < 2 {
			return errors.New("its loops do not end well")
		}
		return nil
	})
	complaints := complaint.FindAllString(p.primary.Since(primary)+p.replica.Since(replica), -1)
	p.Logf("%s: two loops in %s, with the warnings and errors %q", event, time.Since(begun).Round(100*time.Millisecond), complaints)
	p.sql("insert into events values ('" + event + "')")
	if now := p.state(); now != p.before {
		p.Fatalf("%s:\nbefore: %s\nafter:  %s", event, p.before, now)
	}
}

// complaint finds a warning or an error of Patroni, and the exceptions in its traceback.
var complaint = regexp.MustCompile(`(?m)(WARNING|ERROR): .*|^[\w.]+(Error|Exception|Timeout|timeout)\w*: .*`)

// restartAll restarts one agent after the other with today's program, in the order of docs/guides/upgrade.md.
func (p *patroniCluster) restartAll(why string, ofServers, ofClients syscall.Signal) {
	leader, agents := p.leader(), p.c.Agents()
	followers := slices.DeleteFunc(slices.Clone(agents[:3]), func(a *harness.Agent) bool { return a == leader })
	for _, a := range slices.Concat(followers, []*harness.Agent{leader}, agents[3:]) {
		signal := ofClients
		if a.Server {
			signal = ofServers
		}
		_, err := a.Stop(signal)
		harness.Must(p, err)
		a.Wrap()
		harness.Must(p, a.Start())
		p.survives(why + " of " + a.Name)
		p.awaitServers()
	}
}

// awaitServers waits until all servers are healthy and vote, and returns their health.
func (p *patroniCluster) awaitServers() (health api.OperatorHealthReply) {
	p.Helper()
	harness.Await(p, "three healthy voters", func() error {
		if err := p.agent.GetJSON("/v1/operator/autopilot/health", &health); err != nil {
			return err
		}
		if !health.Healthy || health.FailureTolerance != 1 {
			return fmt.Errorf("%+v", health)
		}
		return nil
	})
	return health
}

func (p *patroniCluster) leader() *harness.Agent {
	servers := p.awaitServers().Servers
	a, err := p.c.Agent(servers[slices.IndexFunc(servers, func(s api.ServerHealth) bool { return s.Leader })].Name)
	harness.Must(p, err)
	return a
}

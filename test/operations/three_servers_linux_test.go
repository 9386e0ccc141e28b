package operations

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// TestThreeServersFromFiles types the commands of servers.md as root, with the unchanged files of docs/examples. The agents run as the
// user lictor, and no file of root is left in their way.
func TestThreeServersFromFiles(t *testing.T) {
	site := newSite(t)
	s1, s2, s3, client := site.add("server-1"), site.add("server-2"), site.add("server-3"), site.add("client")
	guide := &guideReader{t: t, unread: map[string]bool{}}
	guide.open("servers.md")
	for _, s := range []*machine{s1, s2, s3} {
		s.sh(guide.block("server.hcl"))
		harness.WantMatch(t, "validate", s.sh("lictor validate /etc/lictor.d"), `^==> On its first start, the agent waits for .*\nConfiguration is valid!\n$`)
	}
	// The third server starts before the cluster exists.
	s3.sh("systemctl enable --now --no-block lictor")
	s3.until("cat log", "Waiting for a join token in /var/lib/lictor/join-token")
	s1.sh(guide.block("lictor init"))
	s1.sh(guide.block("acl bootstrap"))
	s2.fails("lictor init -config-dir=/etc/lictor.d", "a server is running at 10.0.0.1:8300")
	s1.fails("lictor init -config-dir=/etc/lictor.d", "already belongs to a cluster")
	for _, s := range []*machine{s2, s3} {
		s1.copyTo(s, "token")
		s.sh(guide.block("```sh\ninstall -m 600"))
	}
	s1.until(guide.block("autopilot state"), `Failure Tolerance: *1`)
	s1.sh(guide.block("create > token"))
	s1.copyTo(client, "token")
	client.sh(guide.block("client.hcl"))
	guide.allFollowed()

	s1.until("lictor members", `(?m)^client +10.0.0.4:8301 +alive`)
	s1.until("lictor encryption status", `Everything is strict\.\n$`)                  // no port is open without encryption
	s1.until("lictor catalog nodes -detailed", `(?m)^client .*consul-network-segment`) // which only the agent itself writes
	client.fails("lictor kv put greeting hello", "(?i)permission denied")
	s1.sh("lictor kv put greeting hello")
	for _, m := range []*machine{s1, s2, s3, client} {
		if files := m.sh("find /var/lib/lictor ! -user lictor"); files != "" {
			t.Errorf("%s has files of another user:\n%s", m.name, files)
		}
		if log := m.sh("cat log"); strings.Count(log, "Starting Lictor agent...") != 1 {
			t.Errorf("%s has not started exactly once:\n%s", m.name, log)
		}
	}

	// The first server loses its Raft data, and then its whole disk. It reaches no other server when it starts.
	s1.sh("systemctl stop lictor; ip route add prohibit 10.0.0.2/31; rm -r /var/lib/lictor/raft; : >log; systemctl start --no-block lictor")
	s1.until("cat log", `Server: true \(bootstrap: false\)`)
	s1.sh("systemctl stop lictor; rm -r /var/lib/lictor/*; : >log; systemctl start --no-block lictor")
	s1.until("cat log", "Waiting for a join token")
	s1.sh("ip route del 10.0.0.2/31")
	s1.copyTo(s2, "management-token")
	guide.open("lost-server.md")
	create, join, _ := strings.Cut(guide.block("join-token create"), "\n")
	s2.until("LICTOR_HTTP_TOKEN_FILE=management-token "+create, "This token is valid for one server")
	s2.copyTo(s1, "token")
	s1.sh(join)
	s1.until("lictor kv get greeting", "hello")
}

// TestRootStart runs commands as root where the unit runs as the user lictor, and follows the advice of each error.
func TestRootStart(t *testing.T) {
	m := newSite(t).add("server-1")
	m.sh("install -m 640 -g lictor server.hcl /etc/lictor.d/lictor.hcl")
	m.sh("ip route add prohibit 10.0.0.2/31") // no start waits for the other servers
	chown := regexp.MustCompile(`(?m)run as root: (chown [^"\n]*)`)
	follow := func(message string) {
		t.Helper()
		advice := chown.FindStringSubmatch(message)
		if advice == nil {
			t.Fatalf("there is no advice in:\n%s", message)
		}
		m.sh(advice[1])
	}

	// Root starts the first agent by hand. It gets a warning, and the unit an error.
	m.sh("lictor agent -server -authority -data-dir=/var/lib/lictor >log 2>&1 & echo $! >pid")
	m.until("cat log", "this agent runs as root.*chown -R lictor /var/lib/lictor")
	m.sh("systemctl stop lictor; : >log")
	m.fails("systemctl start lictor", "")
	follow(m.sh("cat log"))
	m.sh("systemctl start lictor; systemctl stop lictor; rm -r /var/lib/lictor/*; : >log")

	// A token of root is waited for, until it is given away.
	m.sh("umask 077; echo hello >/var/lib/lictor/join-token; systemctl start --no-block lictor")
	follow(m.until("cat log", "Waiting for a join token: .*chown.*\n"))
	m.until("cat log", "this is not a join token")
	m.sh("systemctl stop lictor; rm /var/lib/lictor/join-token; systemctl start --no-block lictor")
	waiting := m.until("tail -1 log", "Waiting for a join token in .*\n")
	m.sh(regexp.MustCompile(`lictor init .*`).FindString(waiting))
	const works = "lictor operator raft list-peers -token=none 2>&1 || true"
	m.until(works, "ACL not found|ACL system must be bootstrapped")

	// Each file and folder that keeps the agent from starting, or that it would skip.
	m.sh("systemctl stop lictor; mkdir -p /var/lib/lictor/services; echo {} >/var/lib/lictor/services/web; chown -R lictor /var/lib/lictor")
	for name := range strings.FieldsSeq(m.sh("cd /var/lib/lictor; find . ! -name '.?*'")) {
		m.sh("cd /var/lib/lictor; if [ -e " + name + " ]; then chmod go= " + name + "; chown root " + name + "; fi")
		if m.sh("find /var/lib/lictor -user root") == "" { // the agent has removed it
			continue
		}
		if name != "." { // validate cannot know that root is not the agent's user
			harness.WantMatch(t, "validate with "+name, m.sh("lictor validate /etc/lictor.d"), chown.String())
		}
		m.sh(": >log; systemctl start --no-block lictor")
		log := m.until("cat log", chown.String()+`["\n]`)
		m.sh("systemctl stop lictor")
		follow(log)
	}
	m.sh("systemctl start lictor")
	m.until(works, "ACL not found|ACL system must be bootstrapped")
}

// site is a network 10.0.0.0/24 of machines on which the package is installed.
type site struct {
	t        *testing.T
	switchID string // the process in whose network namespace the bridge is
	machines int
}

func newSite(t *testing.T) *site {
	harness.Long(t)
	t.Parallel()
	for _, tool := range []string{"ip", "nsenter", "setpriv", "unshare"} {
		if _, err := exec.LookPath(tool); err != nil || !harness.CanNetwork() {
			t.Skip("machines need root, iproute2 and util-linux")
		}
	}
	s := &site{t: t}
	s.switchID = s.hold(t.TempDir(), "ip link add switch type bridge; ip link set switch up")
	return s
}

// hold runs a script in new namespaces, which last until the test ends. It returns the ID of a process that is in them.
func (s *site) hold(dir, script string, env ...string) string {
	cmd := exec.CommandContext(s.t.Context(), "unshare", "--net", "--uts", "--mount-proc", "--pid", "--kill-child",
		"bash", "-ec", script+"\necho ready\ncat; exit") // bash stays, and reaps the agents
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(env, "PATH="+os.Getenv("PATH")), s.t.Output()
	_, err := cmd.StdinPipe() // cat ends even if the test is killed
	harness.Must(s.t, err)
	out, err := cmd.StdoutPipe()
	harness.Must(s.t, err)
	harness.Must(s.t, cmd.Start())
	s.t.Cleanup(func() { cmd.Wait() })
	_, err = bufio.NewReader(out).ReadString('\n')
	harness.Must(s.t, err)
	return strconv.Itoa(cmd.Process.Pid)
}

// installPackage does what the package does. systemctl is a stand-in that runs the command of the unit as its user, once.
const installPackage = `
hostname "$NAME"
ip link set lo up
cp "$REPOSITORY"/docs/examples/*.hcl "$REPOSITORY"/packaging/files/lictor.service .
mkdir -m 755 etc bin
printf 'root:x:0:0::/:/bin/sh\nlictor:x:4711:4711::/:/bin/false\n' >etc/passwd
printf 'root:x:0:\nlictor:x:4711:\n' >etc/group
cat >bin/systemctl <<'END'
#!/bin/bash
runs() { kill -0 "$(cat pid)"; } 2>/dev/null
unit() { sed -n "s/^$1=//p" lictor.service; }
if [ "$1" = stop ]; then
	while runs; do kill -KILL "$(cat pid)"; sleep .05; done 2>/dev/null
	exit 0
fi
if ! runs; then
	command=$(unit ExecStart) user=$(unit User)
	(cd / && exec setpriv --reuid="$user" --regid="$user" --clear-groups ${command#/usr/bin/}) >>log 2>&1 </dev/null &
	echo $! >pid
fi
until [[ $* == *--no-block* ]] || grep -q 'agent running' log; do runs || exit 1; sleep .05; done
END
chmod 755 bin/systemctl
touch bin/lictor log
chmod 644 etc/*
mount --bind "$PROGRAM" bin/lictor
mount --rbind bin /usr/local/bin
mount --bind etc /etc
mount -t tmpfs -o mode=755 tmpfs /var/lib
install -d -m 750 -g lictor /etc/lictor.d
install -d -m 700 -o lictor -g lictor /var/lib/lictor /var/lib/lictor-backups`

// add returns a new machine with the next address.
func (s *site) add(name string) *machine {
	s.machines++
	bin, err := harness.Binary()
	harness.Must(s.t, err)
	repository, err := filepath.Abs("../..")
	harness.Must(s.t, err)
	m := &machine{t: s.t, name: name, dir: s.t.TempDir()}
	m.id = s.hold(m.dir, installPackage, "NAME="+name, "REPOSITORY="+repository, "PROGRAM="+filepath.Join(bin, "lictor"))
	port := fmt.Sprint("port", s.machines)
	plug := exec.Command("nsenter", "--target", s.switchID, "--net", "sh", "-ec",
		fmt.Sprintf("ip link add %s type veth peer name eth0 netns %s; ip link set %[1]s master switch up", port, m.id))
	if out, err := plug.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	m.sh(fmt.Sprintf("ip addr add 10.0.0.%d/24 dev eth0; ip link set eth0 up", s.machines))
	s.t.Cleanup(func() {
		if log, _ := os.ReadFile(filepath.Join(m.dir, "log")); s.t.Failed() {
			s.t.Logf("the log of %s:\n%s", name, log)
		}
	})
	return m
}

// machine has its own name, network, processes, /etc and /var/lib. Commands run as root in dir, where the file log has the agent's output.
type machine struct {
	t             *testing.T
	name, dir, id string
	exports       string // the export commands so far
}

func (m *machine) try(commands string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), harness.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", "--target", m.id, "--net", "--uts", "--mount", "--pid=/proc/"+m.id+"/ns/pid_for_children",
		"sh", "-ec", `cd "$0"`+"\n"+m.exports+commands, m.dir)
	cmd.Env, cmd.WaitDelay = []string{"PATH=/usr/local/bin:" + os.Getenv("PATH")}, time.Second
	out, err := cmd.CombinedOutput()
	for line := range strings.Lines(commands) {
		if strings.HasPrefix(line, "export ") {
			m.exports += line
		}
	}
	if err != nil {
		err = fmt.Errorf("%s: %s: %w\n%s", m.name, commands, err, out)
	}
	return string(out), err
}

func (m *machine) sh(commands string) string {
	m.t.Helper()
	out, err := m.try(commands)
	harness.Must(m.t, err)
	return out
}

func (m *machine) fails(commands, expr string) {
	m.t.Helper()
	out, err := m.try(commands)
	if err == nil {
		m.t.Errorf("%s: %s has succeeded", m.name, commands)
	}
	harness.WantMatch(m.t, commands, out, expr)
}

// until repeats commands until they succeed with an output that matches expr, and returns that output.
func (m *machine) until(commands, expr string) (out string) {
	m.t.Helper()
	harness.Await(m.t, expr, func() (err error) {
		if out, err = m.try(commands); err == nil && !regexp.MustCompile(expr).MatchString(out) {
			err = fmt.Errorf("%s: %s printed:\n%s", m.name, commands, out)
		}
		return err
	})
	return out
}

func (m *machine) copyTo(other *machine, name string) {
	m.t.Helper()
	b, err := os.ReadFile(filepath.Join(m.dir, name))
	harness.Must(m.t, err)
	other.write(name, string(b))
}

func (m *machine) write(name, content string) {
	m.t.Helper()
	harness.Must(m.t, os.WriteFile(filepath.Join(m.dir, name), []byte(content), 0o600))
}

//go:build linux && site

package site

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/expect"
	"lictor/test/harness/launch"
)

// The container bridge of the host docker. The other hosts have a route to it.
const (
	bridgePrefix = "172.17.0."
	bridgeIP     = bridgePrefix + "1"
)

// host is a machine or a container.
type host struct {
	name, ip, dir string
	namespace     string
	agent         *harness.Agent // nil if none runs here
	containers    int            // counts the containers on this host's bridge
}

func (s *site) clients() []*host    { return []*host{s.docker, s.app} }
func (s *site) agentHosts() []*host { return slices.Concat(s.servers, s.clients()) }

func (s *site) addHosts() {
	for _, name := range []string{"s1", "s2", "s3"} {
		s.servers = append(s.servers, s.hostOf(s.cluster.AddServer(name)))
	}
	s.app = s.hostOf(s.cluster.AddClient("app")) // 10.0.0.4, the client that the manual's Prometheus asks
	s.docker = s.hostOf(s.cluster.AddClient("docker"))
	s.monitor, s.workstation = s.addMachine("monitor", 100), s.addMachine("workstation", 101)

	s.shell(s.docker, `ip link add docker0 type bridge && ip addr add %s/24 dev docker0 && ip link set docker0 up &&
		echo 1 >/proc/sys/net/ipv4/ip_forward`, bridgeIP)
	for _, h := range []*host{s.app, s.monitor, s.workstation} {
		s.shell(h, "ip route add %s0/24 via %s", bridgePrefix, s.docker.ip)
	}
}

// hostOf returns the host of an agent. The agent reads only the files in configDir, because those of the harness shorten timers.
func (s *site) hostOf(a *harness.Agent) *host {
	a.Bare = true
	a.Flags("-config-dir=" + configDir)
	h := s.newHost(host{name: a.Name, ip: a.IP, namespace: a.Link().Namespace, agent: a})
	s.installPackage(h)
	a.Wrap(h.asMachine()...)
	a.Set(harness.Keys{"data_dir": filepath.Join(h.dir, dataDir)}) // for the checks of the harness: a bare agent does not read it
	return h
}

// The folders of an agent, below the folder of its host.
const (
	configDir = "consul.d"
	varLib    = "var/lib"
	dataDir   = varLib + "/lictor"
	backupDir = varLib + "/lictor-backups"
)

// installPackage creates the folders that the package creates.
func (s *site) installPackage(h *host) {
	for _, dir := range []string{dataDir, backupDir} {
		s.must(os.MkdirAll(filepath.Join(h.dir, dir), 0o700))
	}
}

// asMachine returns a command that runs its arguments with the host's own name and /var/lib. It must start in the folder of the host.
func (h *host) asMachine() []string {
	return []string{"unshare", "--uts", "--mount", "sh", "-ec", `hostname "$0"; mount --bind ` + varLib + ` /var/lib; exec "$@"`, h.name}
}

func (s *site) addMachine(name string, n int) *host {
	link, err := s.cluster.AddMachine(n)
	s.must(err)
	return s.newHost(host{name: name, ip: s.cluster.IP(n), namespace: link.Namespace})
}

func (s *site) addContainer(name string) *host {
	s.docker.containers++
	n := s.docker.containers + 1
	c := s.newHost(host{name: name, ip: fmt.Sprint(bridgePrefix, n), namespace: s.docker.namespace + "-" + name})
	// A namespace that was added under "ip netns exec" would lose its name when that command ends.
	s.must(exec.Command("ip", "netns", "add", c.namespace).Run())
	s.shell(s.docker, "ip link add veth%d type veth peer name eth0 netns %s && ip link set veth%[1]d master docker0 up", n, c.namespace)
	s.shell(c, "ip addr add %s/24 dev eth0 && ip link set eth0 up && ip link set lo up && ip route add default via %s", c.ip, bridgeIP)
	return c
}

func (s *site) newHost(h host) *host {
	h.dir = filepath.Join(s.cluster.Dir, h.name)
	s.must(os.MkdirAll(h.dir, 0o700))
	return &h
}

// write creates a file in the folder of a host.
func (s *site) write(h *host, name, content string) {
	s.t.Helper()
	file := filepath.Join(h.dir, name)
	s.must(os.MkdirAll(filepath.Dir(file), 0o700))
	s.must(os.WriteFile(file, []byte(content), 0o600))
}

func (s *site) shell(h *host, format string, args ...any) {
	s.t.Helper()
	_, err := output(h.command(s.ctx, "sh", "-c", fmt.Sprintf(format, args...)))
	s.must(err)
}

// command returns a command that runs on the host, and is killed when ctx ends.
func (h *host) command(ctx context.Context, line ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "ip", slices.Concat([]string{"netns", "exec", h.namespace}, line)...)
	cmd.Dir, cmd.Env = h.dir, launch.Environment()
	cmd.WaitDelay = time.Second // its children may keep the output open
	return cmd
}

// output runs a command, and returns what it has printed. An error includes that text.
func output(cmd *exec.Cmd) (string, error) {
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return string(out), err
}

// daemon is a program that runs as long as the site.
type daemon struct {
	name string
	log  expect.Log
}

// startDaemon starts a program on a host. If it exits, the running step fails.
func (s *site) startDaemon(h *host, line ...string) *daemon {
	s.t.Helper()
	if _, err := exec.LookPath(line[0]); err != nil {
		s.t.Fatalf("%v. To install it: sudo test/programs.sh -install", err)
	}
	d := &daemon{name: filepath.Base(line[0])}
	s.daemons = append(s.daemons, d)
	cmd := h.command(s.ctx, line...)
	cmd.Stdout, cmd.Stderr = &d.log, &d.log
	s.must(cmd.Start())
	s.background.Go(func() {
		err := cmd.Wait()
		s.record.failNow(subject(d.name), nil, fmt.Errorf("exited: %v", err))
	})
	return d
}

// dial connects from the host to an IP address and port.
func (h *host) dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	err = harness.InNamespace(h.namespace, func() error {
		conn, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// httpClient returns a client on the host. It opens a connection for each request, because Go hides the failure of a reused one.
func (h *host) httpClient(config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: h.dial, TLSClientConfig: config, DisableKeepAlives: true}}
}

// get returns the body of a response with the status 200.
func get(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %.200s", req.URL.Path, resp.Status, strings.Join(strings.Fields(string(body)), " "))
	}
	return body, err
}

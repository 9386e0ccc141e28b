package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lictor/test/harness/launch"
)

// What a request costs a whole cluster: three servers and a client agent, strict
// in everything and durable, each a process of its own. The cost is the CPU time
// of all of them together while clients of this process ask; the floor is the
// CPU time of one more process, whose net/http handler writes the same bytes to
// the same clients.

// Addresses of the cluster; the ports are the defaults.
var serverIPs = []string{"127.91.8.1", "127.91.8.2", "127.91.8.3"}

const (
	agentIP   = "127.91.8.4"
	floorAddr = "127.91.8.9:8500"
)

// concurrent is how many clients ask at the same time, and span for how long.
const (
	concurrent = 64
	span       = 2 * time.Second
)

// work is one kind of request.
type work struct {
	what   string
	at     func(c *cluster) string // host of the URL
	method string
	path   string
	body   string
	aim    float64
}

func leaderOf(c *cluster) string   { return c.leader }
func followerOf(c *cluster) string { return c.follower }
func clientOf(c *cluster) string   { return c.client }

var works = []work{
	{"KV get at the leader", leaderOf, "GET", "/v1/kv/bench", "", 1.6},
	{"KV get, stale, at a follower", followerOf, "GET", "/v1/kv/bench?stale", "", 1.8},
	{"KV get through a client agent", clientOf, "GET", "/v1/kv/bench", "", 5},
	{"KV get, consistent, at the leader", leaderOf, "GET", "/v1/kv/bench?consistent", "", 3.5},
	{"KV put at the leader", leaderOf, "PUT", "/v1/kv/bench-put", strings.Repeat("v", 100), 8},
	{"KV put through a client agent", clientOf, "PUT", "/v1/kv/bench-put", strings.Repeat("v", 100), 11},
	{"health of 50 instances, stale, at a server", followerOf, "GET", "/v1/health/service/bench?stale", "", 15},
	{"health of 50 instances through a client agent", clientOf, "GET", "/v1/health/service/bench?stale", "", 30},
}

// cluster is the processes of a run.
type cluster struct {
	agents           []*launch.Process
	ips              []string // of agents
	leader, follower string   // addresses
	client           string
}

// requests measures every kind of work.
func requests(c *cluster) (rows []row, err error) {
	for _, w := range works {
		body, err := ask(w.method, "http://"+w.at(c)+":8500"+w.path, w.body)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", w.what, err)
		}
		floor, err := startFloor(body)
		if err != nil {
			return nil, err
		}
		var values, floors, ratios []float64
		for range rounds {
			v, err := cost(w, w.at(c)+":8500", c.agents)
			if err == nil {
				var f float64
				if f, err = cost(w, floorAddr, []*launch.Process{floor}); err == nil {
					values, floors, ratios = append(values, v), append(floors, f), append(ratios, v/f)
				}
			}
			if err != nil {
				floor.Kill()
				return nil, fmt.Errorf("%s: %w", w.what, err)
			}
		}
		floor.Kill()
		rows = append(rows, row{w.what + "; floor: a net/http handler that writes the same bytes (CPU of all agents)", "µs",
			median(values), median(floors), median(ratios), w.aim})
	}
	return rows, nil
}

// withCluster measures in a new cluster that is filled with data.
func withCluster(measure func(*cluster) ([]row, error)) measurement {
	return func(dir, bin, _ string) ([]row, error) {
		c, err := startCluster(dir, bin)
		if err != nil {
			return nil, err
		}
		defer c.stop()
		if err := c.fill(); err != nil {
			return nil, err
		}
		return measure(c)
	}
}

// startCluster starts the servers and the client and waits for a leader.
func startCluster(dir, bin string) (*cluster, error) {
	key, err := exec.Command(bin, "keygen").Output()
	if err != nil {
		return nil, err
	}
	return layout{
		dir: dir, bin: bin, key: strings.TrimSpace(string(key)), servers: serverIPs, client: agentIP,
		clientConfig: map[string]any{"dns_config": map[string]any{"use_cache": true}},
	}.start()
}

// layout describes a cluster. Its configuration is valid for Lictor, and for Consul 1.7 and later.
type layout struct {
	dir          string   // has the certificates, and gets a folder for the cluster
	bin, key     string   // the program and the gossip key
	servers      []string // addresses
	client       string
	clientConfig map[string]any // further keys for the client agent
	flags        []string       // further flags for all agents
}

// start starts all agents, and waits until the client agent knows the leader.
func (l layout) start() (*cluster, error) {
	folder, err := os.MkdirTemp(l.dir, "cluster")
	if err != nil {
		return nil, err
	}
	logFile, err := os.Create(filepath.Join(folder, "log"))
	if err != nil {
		return nil, err
	}
	defer logFile.Close()
	c := &cluster{client: l.client}
	abort := func(cause error) error {
		c.stop()
		logged, _ := os.ReadFile(logFile.Name())
		return fmt.Errorf("start a cluster of %s: %w\n%s", l.bin, cause, logged)
	}
	for i, ip := range append(slices.Clone(l.servers), l.client) {
		name := fmt.Sprintf("server%d", i+1)
		if ip == l.client {
			name = "agent1"
		}
		cmd, err := l.startAgent(folder, name, ip, logFile)
		if err != nil {
			return nil, abort(err)
		}
		c.agents, c.ips = append(c.agents, cmd), append(c.ips, ip)
		err = within(time.Minute, func() error { // so that the next agent joins with its first attempt
			_, err := ask("GET", "http://"+ip+":8500/v1/agent/members", "")
			return err
		})
		if err != nil {
			return nil, abort(err)
		}
	}
	err = within(time.Minute, func() (err error) {
		c.leader, err = c.currentLeader()
		return err
	})
	if err != nil {
		return nil, abort(err)
	}
	for _, ip := range l.servers {
		if ip != c.leader {
			c.follower = ip
		}
	}
	return c, nil
}

func (l layout) startAgent(folder, name, ip string, logFile *os.File) (*launch.Process, error) {
	kind, ownKeys := "server", map[string]any{"bootstrap_expect": len(l.servers)}
	if ip == l.client {
		kind, ownKeys = "client", l.clientConfig
	}
	conf := strictConfig(kind, name, ip, filepath.Join(folder, name), l.key)
	conf["retry_join"], conf["log_level"] = l.servers, "WARN"
	maps.Copy(conf, ownKeys)
	return launch.Agent{
		Program: l.bin, Dir: l.dir, ConfigFile: filepath.Join(folder, name+".json"), Config: conf, Flags: l.flags, Output: logFile,
	}.Start()
}

// currentLeader asks the client agent for the leader's address.
func (c *cluster) currentLeader() (string, error) {
	b, err := ask("GET", "http://"+c.client+":8500/v1/status/leader", "")
	if err != nil {
		return "", err
	}
	var addr string
	if err := json.Unmarshal(b, &addr); err != nil {
		return "", err
	}
	if addr == "" {
		return "", errors.New("the cluster has no leader")
	}
	ip, _, err := net.SplitHostPort(addr)
	return ip, err
}

// process is the agent of an address.
func (c *cluster) process(ip string) *launch.Process { return c.agents[slices.Index(c.ips, ip)] }

func (c *cluster) stop() {
	for _, a := range c.agents {
		a.Kill()
	}
}

// fill registers what is asked for and waits until the follower has it.
func (c *cluster) fill() error {
	if _, err := ask("PUT", "http://"+c.leader+":8500/v1/kv/bench", strings.Repeat("v", 100)); err != nil {
		return err
	}
	for i := range 50 {
		node := fmt.Sprintf("bench-%d", i)
		b, err := json.Marshal(map[string]any{
			"Node": node, "Address": fmt.Sprintf("10.0.0.%d", i+1),
			"Service": map[string]any{"ID": "bench", "Service": "bench", "Port": 80, "Tags": []string{"v1"}},
			"Checks": []any{
				map[string]any{"Node": node, "CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"},
				map[string]any{"Node": node, "CheckID": "bench", "Name": "bench", "Status": "passing", "ServiceID": "bench"},
			},
		})
		if err != nil {
			return err
		}
		if _, err := ask("PUT", "http://"+c.leader+":8500/v1/catalog/register", string(b)); err != nil {
			return err
		}
	}
	return within(time.Minute, func() error {
		b, err := ask("GET", "http://"+c.follower+":8500/v1/health/service/bench?stale", "")
		if err != nil || bytes.Count(b, []byte(`"ServiceID":"bench"`)) != 50 {
			return errors.New("the follower did not get the services")
		}
		return nil
	})
}

func ask(method, url, body string) ([]byte, error) {
	return askWith(http.DefaultClient, method, url, body)
}

func askWith(client *http.Client, method, url, body string) ([]byte, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", url, resp.Status, b)
	}
	return b, err
}

// startFloor starts this program again as a server that answers with body.
func startFloor(body []byte) (*launch.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	floor := exec.Command(self, "floor")
	floor.Stdin = bytes.NewReader(body)
	cmd, err := launch.Start(floor)
	if err != nil {
		return nil, err
	}
	if err := within(10*time.Second, func() error { _, err := ask("GET", "http://"+floorAddr, ""); return err }); err != nil {
		cmd.Kill()
		return nil, fmt.Errorf("the floor's server does not answer: %w", err)
	}
	return cmd, nil
}

// serveFloor is what startFloor starts.
func serveFloor() error {
	body, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	return http.ListenAndServe(floorAddr, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		w.Write(body)
	}))
}

// cost is the CPU time in µs that the processes take for one request.
func cost(w work, addr string, processes []*launch.Process) (float64, error) {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: concurrent}}
	defer client.CloseIdleConnections()
	var n atomic.Int64
	var failed atomic.Pointer[error]
	run := func(d time.Duration) {
		var wg sync.WaitGroup
		end := time.Now().Add(d)
		for range concurrent {
			wg.Go(func() {
				for time.Now().Before(end) && failed.Load() == nil {
					if err := once(client, w, addr); err != nil {
						failed.CompareAndSwap(nil, &err)
					}
					n.Add(1)
				}
			})
		}
		wg.Wait()
	}
	run(span / 4) // connections are open, caches warm
	n.Store(0)
	before, err := cpu(processes)
	if err != nil {
		return 0, err
	}
	run(span)
	after, err := cpu(processes)
	if e := failed.Load(); e != nil {
		err = *e
	}
	if err != nil {
		return 0, err
	}
	return float64((after - before).Microseconds()) / float64(n.Load()), nil
}

func once(client *http.Client, w work, addr string) error {
	req, err := http.NewRequest(w.method, "http://"+addr+w.path, strings.NewReader(w.body))
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

// cpu returns the time for which the threads of processes have run. /proc/PID/stat counts in steps of 10 ms, which is too coarse for an
// idle agent.
func cpu(processes []*launch.Process) (time.Duration, error) {
	var sum time.Duration
	for _, p := range processes {
		pattern := fmt.Sprintf("/proc/%d/task/*/schedstat", p.Pid)
		threads, _ := filepath.Glob(pattern)
		if len(threads) == 0 {
			return 0, fmt.Errorf("there is no %s", pattern)
		}
		for _, file := range threads {
			b, err := os.ReadFile(file)
			if err != nil {
				return 0, err
			}
			var ran time.Duration
			if _, err := fmt.Sscan(string(b), &ran); err != nil {
				return 0, fmt.Errorf("%s: %w", file, err)
			}
			sum += ran
		}
	}
	return sum, nil
}

package main

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/launch"
)

// object is a JSON object.
type object = map[string]any

// A cluster is the agents of one program in one scene, on the addresses 127.0.network.x.
type cluster struct {
	program string
	isPeer  bool
	network int
	size    int    // of the scene
	servers int    // of the scene
	config  object // of the scene

	dir       string
	agents    []*agent // the leader first, the client last
	gossipKey string
	ca        *harness.CA
	callers   callers
	standIns  standIns
	watchers  *watchers
	ids       sync.Map // what the agents have generated, by names that the rows choose
	hasTokens bool     // see loadTokens
	events    int      // that were fired
	nextOp    int

	commandCPU  atomic.Int64 // nanoseconds
	received    atomic.Int64 // bytes of answers
	lastAnswer  atomic.Pointer[[]byte]
	keepAnswers atomic.Bool // lastAnswer is a whole answer, and not only its start
}

type agent struct {
	name, addr, dir string
	process         *launch.Process // nil while the agent is down
	earlierCPU      time.Duration
	idle            float64 // share of a processor
}

func (c *cluster) server() *agent   { return c.agents[0] }
func (c *cluster) follower() *agent { return c.agents[1] }
func (c *cluster) client() *agent   { return c.agents[len(c.agents)-1] }

func (c *cluster) remember(name any, id string) { c.ids.Store(name, id) }

func (c *cluster) recall(name any) string {
	id, _ := c.ids.Load(name)
	s, _ := id.(string)
	return s
}

// prepare creates all that a cluster needs before its first agent.
func (c *cluster) prepare() (err error) {
	if c.dir, err = os.MkdirTemp("", "bench-"); err != nil {
		return err
	}
	if c.ca, err = harness.NewCAUntil("bench", time.Now().AddDate(5, 0, 0)); err != nil {
		return err
	}
	key := make([]byte, 32)
	rand.Read(key)
	c.gossipKey, c.callers = base64.StdEncoding.EncodeToString(key), newCallers(c.ca.PEM)
	return c.standIns.start()
}

// startProduction starts the servers and one client agent, with a gossip key, TLS, access control and metrics.
func (c *cluster) startProduction() error {
	for i := range c.servers {
		if err := c.addProduction(fmt.Sprint("server-", i), "server"); err != nil {
			return err
		}
	}
	err := c.eventually("a leader", func() error {
		return c.send(manage(request{agent: c.server(), method: "PUT", path: "/v1/kv/app/ready"}))
	})
	if err != nil {
		return err
	}
	var leader string
	if err := c.decode(request{agent: c.server(), path: "/v1/status/leader"}, &leader); err != nil {
		return err
	}
	for i, a := range c.agents {
		if strings.HasPrefix(leader, a.addr+":") {
			c.agents[0], c.agents[i] = a, c.agents[0]
		}
	}
	err = c.eventually("access control", func() error { // Consul 1.7 starts in a legacy mode
		return c.send(manage(request{path: "/v1/acl/policies"}))
	})
	if err != nil {
		return err
	}
	if err := c.createTokens(); err != nil {
		return err
	}
	if err := c.addProduction("client", "client"); err != nil {
		return err
	}
	return c.eventually("the client in the catalog", func() error { return c.expectItems("/v1/health/node/client", 1) })
}

// addProduction adds a server or a client. Its settings have the old spellings, which Consul 1.7 knows too.
func (c *cluster) addProduction(name, role string) error {
	cert, err := c.ca.Issue(time.Now().AddDate(1, 0, 0), role+".dc1.consul", "localhost")
	if err != nil {
		return err
	}
	tokens := object{"agent": agentToken, "default": dnsToken}
	config := object{
		"encrypt": c.gossipKey, "recursors": []string{c.standIns.recursor.LocalAddr().String()},
		"verify_outgoing": true, "verify_incoming_rpc": true, "verify_server_hostname": true,
		"ports":     object{"https": 8501},
		"limits":    object{"http_max_conns_per_client": 10000},
		"telemetry": object{"prometheus_retention_time": "10m", "disable_hostname": true},
		"acl":       object{"enabled": true, "default_policy": "deny", "tokens": tokens},
	}
	for key, text := range map[string][]byte{"ca_file": c.ca.PEM, "cert_file": cert.CertPEM, "key_file": cert.KeyPEM} {
		file := filepath.Join(c.dir, name+"."+key+".pem")
		if err := os.WriteFile(file, text, 0o600); err != nil {
			return err
		}
		config[key] = file
	}
	if role == "server" {
		config["server"], config["bootstrap_expect"], tokens["master"] = true, c.servers, managementToken
		config["performance"] = object{"raft_multiplier": 1} // the programs have different defaults
	}
	return c.add(name, config)
}

// add starts an agent, which joins the first one.
func (c *cluster) add(name string, own object) error {
	a := &agent{name: name, addr: fmt.Sprintf("127.0.%d.%d", c.network, 10+len(c.agents)), dir: filepath.Join(c.dir, name)}
	c.agents = append(c.agents, a)
	config := object{
		"node_name": name, "data_dir": filepath.Join(a.dir, "data"), "bind_addr": a.addr, "client_addr": a.addr,
		"retry_join": []string{c.agents[0].addr}, "retry_interval": "1s", "disable_update_check": true, "enable_debug": true,
	}
	maps.Copy(config, own)
	maps.Copy(config, c.config)
	if err := errors.Join(os.MkdirAll(filepath.Join(a.dir, "config"), 0o700), a.configure("agent", config)); err != nil {
		return err
	}
	return c.launch(a)
}

func (a *agent) configure(name string, config object) error {
	return os.WriteFile(filepath.Join(a.dir, "config", name+".json"), toJSON(config), 0o600)
}

func (c *cluster) launch(a *agent) error {
	logFile, err := os.OpenFile(filepath.Join(a.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	a.process, err = launch.Agent{Program: c.program, Dir: a.dir, ConfigDir: filepath.Join(a.dir, "config"), Output: logFile}.Start()
	return err
}

func (a *agent) kill() {
	if a.process != nil {
		a.earlierCPU = a.cpu()
		a.process.Kill()
		a.process = nil
	}
}

func (c *cluster) stop() {
	c.watchers.stop()
	for _, a := range c.agents {
		a.kill()
	}
	c.standIns.stop()
	os.RemoveAll(c.dir)
}

// lastLogLines returns the ends of the logs of the first agents.
func (c *cluster) lastLogLines() string {
	const agents, linesOfEach = 4, 8
	var b strings.Builder
	for _, a := range c.agents[:min(agents, len(c.agents))] {
		text, _ := os.ReadFile(filepath.Join(a.dir, "log")) // an agent that has not started has none
		lines := slices.Collect(bytes.Lines(text))
		for _, line := range lines[max(len(lines)-linesOfEach, 0):] {
			fmt.Fprintf(&b, "\t%s: %s", a.name, line)
		}
	}
	return b.String()
}

// toJSON encodes one of this program's own values, which cannot fail.
func toJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

// eventually repeats try until it succeeds. It asks rarely, because the answers cost the agents time.
func (c *cluster) eventually(what string, try func() error) error {
	for end := time.Now().Add(patience); ; time.Sleep(300 * time.Millisecond) {
		err := try()
		if err == nil {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("waiting for %s: %w", what, err)
		}
		if err := c.checkProcesses(); err != nil {
			return err
		}
	}
}

// checkProcesses fails if an agent has exited by itself. An agent of the peer is started again instead, because a client of Consul 1.7
// often panics at its start on a busy machine.
func (c *cluster) checkProcesses() error {
	for _, a := range c.agents {
		if a.process == nil {
			continue
		}
		select {
		case <-a.process.Done:
			if !c.isPeer {
				return fmt.Errorf("%s has exited", a.name)
			}
			if err := c.launch(a); err != nil {
				return err
			}
		default:
		}
	}
	return nil
}

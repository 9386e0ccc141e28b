//go:build linux && scale

package scale

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent"
	"lictor/agent/config"
	"lictor/agent/trust"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// instances is how many agents have the same service.
const instances = 10

// light is a client agent in the test's process. It has one service with a check, and a program that waits for changes of that service.
type light struct {
	name, service string
	ip            netip.Addr
	dir           string

	agent   *agent.Agent // nil while it is stopped
	endWait func()
	seen    atomic.Pointer[[]wire.CheckServiceNode] // the last answer about the service
}

// newLight returns the nth agent. The harness leaves 127.255.0.0/16 free.
func newLight(n int, dir string) *light {
	name := fmt.Sprintf("client-%05d", n)
	return &light{
		name: name, service: fmt.Sprintf("service-%d", n/instances), dir: filepath.Join(dir, name),
		ip: netip.AddrFrom4([4]byte{127, 255, byte(n / 250), byte(1 + n%250)}),
	}
}

func (l *light) configFile() string { return filepath.Join(l.dir, "config.json") }

// configure writes the agent's configuration. It has no listeners but that of gossip, because each would take a file.
func (l *light) configure(gossipPort uint16, servers []*harness.Agent) error {
	var join []string
	for _, s := range servers {
		join = append(join, s.Addr(harness.LANPort))
	}
	b, err := json.Marshal(map[string]any{
		"node_name": l.name, "data_dir": filepath.Join(l.dir, "data"), "bind_addr": l.ip, "retry_join": join, "log_level": "warn",
		"ports":     map[string]int{"serf_lan": int(gossipPort), "http": -1, "dns": -1, "rpc": -1},
		"ui_config": map[string]any{"enabled": false},
		"telemetry": map[string]any{"filter_default": false}, // all agents would share one lock for their metrics
		"service":   map[string]any{"name": l.service, "port": 8080, "check": map[string]any{"ttl": "24h", "status": "passing"}},
	})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(l.dir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(l.configFile(), b, 0o600)
}

// start does what lictor agent does. token may be "".
func (l *light) start(ctx context.Context, token string, o agent.Options) error {
	flags := config.Flags{Paths: []string{l.configFile()}, JoinToken: config.NewSecret([]byte(token))}
	o.Load = func() (*config.Config, error) { return config.Load(flags) }
	cfg, err := o.Load()
	if err != nil {
		return err
	}
	changed, err := agent.Enroll(ctx, cfg, trust.EnrollOptions{Say: func(string) {}, Token: func() (string, error) { return token, nil }})
	if err == nil && changed {
		cfg, err = o.Load()
	}
	if err != nil {
		return err
	}
	a, err := agent.New(cfg, o)
	if err != nil {
		return err
	}
	if err := a.Start(ctx); err != nil {
		return err
	}
	l.agent = a
	l.seen.Store(new([]wire.CheckServiceNode))
	waiting, cancel := context.WithCancel(context.Background())
	var program sync.WaitGroup
	program.Go(func() { l.waitForService(waiting) })
	l.endWait = func() { cancel(); program.Wait() }
	return nil
}

// stop stops the agent without a leave, if it runs.
func (l *light) stop() {
	if l.agent != nil {
		l.endWait()
		l.agent.Shutdown()
		l.agent = nil
	}
}

// waitForService makes blocking queries until ctx ends.
func (l *light) waitForService(ctx context.Context) {
	for index := uint64(0); ctx.Err() == nil; {
		req := &wire.ServiceSpecificRequest{Datacenter: "dc1", ServiceName: l.service}
		req.MinQueryIndex, req.MaxQueryTime, req.AllowStale = index, 5*time.Minute, true
		var reply wire.IndexedCheckServiceNodes
		if err := l.agent.RPC(ctx, wire.MethodHealthServiceNodes, req, &reply); err != nil {
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
			continue
		}
		index = reply.Index
		l.seen.Store(new([]wire.CheckServiceNode(reply.Nodes)))
	}
}

// seesHealthy returns an error unless the agent's program has seen that the instance on a node passes n checks, and fails none.
func (l *light) seesHealthy(node string, n int) error {
	fails := func(c *wire.HealthCheck) bool { return c.Status != "passing" }
	healthy := func(i wire.CheckServiceNode) bool {
		return i.Node.Node == node && len(i.Checks) == n && !slices.ContainsFunc(i.Checks, fails)
	}
	return unless(slices.ContainsFunc(*l.seen.Load(), healthy), "%s does not see a healthy %s on %s", l.name, l.service, node)
}

// isInCatalog returns an error unless the agent has registered its service, and the leader has found it alive in gossip.
func (l *light) isInCatalog() error { return l.seesHealthy(l.name, 2) }

// encryption returns what the agent says of itself.
func (l *light) encryption() wire.EncryptionRow {
	status := l.agent.OwnEncryption()
	return status.Rows[0]
}

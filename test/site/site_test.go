//go:build linux && site

package site

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// product is the program that the agents of a site run.
type product struct {
	name          string
	isControl     bool
	network       string                  // the first three bytes of its hosts' addresses
	find          func(*testing.T) string // returns the path of the program
	createCluster func(*site)             // starts all agents, with TLS and access control, and sets managementToken and ca
	restartSignal syscall.Signal          // stops an agent without a leave
}

var products = []product{lictor, consul}

// site is one cluster with its hosts and programs. Only the goroutine of the running step may change it.
type site struct {
	product
	cluster *harness.Cluster
	program string // the path of the product

	t          *testing.T      // the running step
	ctx        context.Context // ends after the last step
	background sync.WaitGroup  // has everything that runs until ctx ends

	servers              []*host
	docker, app          *host // have the client agents
	monitor, workstation *host

	managementToken string
	ca              []byte // the copy that the operator saved for the programs at the start, and never replaces

	examples []string // the blocks of the manual that the site runs

	fleet     fleet
	record    record
	judges    []judge
	probes    []*probe
	daemons   []*daemon
	abandoned bool // a step has ended early, and left the site in an unknown state
}

// newSite returns a site that has its hosts, but runs nothing yet.
func newSite(t *testing.T, p product) *site {
	if !harness.CanNetwork() {
		t.Fatal("cannot create network namespaces: install iproute2")
	}
	s := &site{product: p, program: p.find(t), cluster: harness.NewNetworkAt(t, t.TempDir(), p.network), t: t, ctx: t.Context()}
	s.cluster.CheckAtEnd()
	t.Cleanup(func() {
		s.cluster.Close() // before the agents fill their logs with the checks of stopped instances
		s.background.Wait()
		if t.Failed() {
			for _, d := range s.daemons {
				t.Logf("---- log of %s ----\n%s", d.name, d.log.Tail(30))
			}
		}
	})
	s.addHosts()
	return s
}

// open starts the cluster, the instances and the programs.
func (s *site) open() {
	s.createCluster(s)
	s.awaitSpareServer()
	s.fleet.token = s.createToken("web", `service "web" { policy = "write" }`)
	for _, h := range s.clients() {
		s.register(h, s.startInstances(h, instancesPerClient))
	}
	s.startHAProxy()
	s.startResolver()
	s.startPrometheus()
	s.startNginx()
	s.startCurl()
	s.startLocks()
	if !s.isControl {
		s.addJudge(healthReport, s.checkHealth)
	}
	s.requireExamples()
	s.settle()
	s.startProbes()
}

func (s *site) must(err error) {
	s.t.Helper()
	harness.Must(s.t, err)
}

// put sends a request of the operator to the first server.
func (s *site) put(path string, body harness.Keys) (response []byte) {
	s.t.Helper()
	response, err := s.servers[0].agent.Do(http.MethodPut, path, s.encode(body))
	s.must(err)
	return response
}

func (s *site) encode(value any) []byte {
	s.t.Helper()
	b, err := json.MarshalIndent(value, "", "  ")
	s.must(err)
	return b
}

// createToken creates an ACL token with these rules, and returns its secret.
func (s *site) createToken(name, rules string) string {
	s.t.Helper()
	s.put("/v1/acl/policy", harness.Keys{"Name": name, "Rules": rules})
	var token struct{ AccessorID, SecretID string }
	s.must(json.Unmarshal(s.put("/v1/acl/token", harness.Keys{"Policies": []harness.Keys{{"Name": name}}}), &token))
	if s.isControl {
		s.awaitTokenOnConsulServers(token.AccessorID)
	}
	return token.SecretID
}

// adapt replaces the examples in a text from the manual. pairs has each example, followed by its replacement.
func (s *site) adapt(text string, pairs ...string) string {
	s.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(text, pairs[i]) {
			s.t.Fatalf("%q is missing from this text of the manual:\n%s", pairs[i], text)
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// programFromEnv returns the path of the program that a variable names. It fails the test where others would skip it.
func programFromEnv(t *testing.T, variable string) string {
	t.Helper()
	path, err := exec.LookPath(os.Getenv(variable))
	if err != nil {
		t.Fatalf("%s must name a program, which make test-site installs: %v", variable, err)
	}
	return path
}

package pki_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// end is a holder with the files that it uses.
type end struct {
	name  string
	files stage
}

func (e end) String() string { return fmt.Sprintf("%s (%s)", e.name, e.files) }

// step is something that works or is refused. It says which files its agents use. So if an agent starts or reloads in only one
// program, the steps that depend on that have no counterpart in the other one.
type step struct {
	what     string
	from, to end // a start and a reload have no from
}

func (s step) hasPeer() bool { return s.from != end{} }

func (s step) String() string {
	if !s.hasPeer() {
		return fmt.Sprintf("%s of %s", s.what, s.to)
	}
	return fmt.Sprintf("%s from %s to %s", s.what, s.from, s.to)
}

// outcomes has the result of each step, which begins with works or refused.
type outcomes map[step]string

const (
	works   = "works"
	refused = "refused: "
)

// trial is one setup in one program.
type trial struct {
	t        *testing.T
	agents   map[string]*harness.Agent
	files    map[string]stage // of the agents that run
	pki      *pki             // the newest files
	outcomes outcomes
}

// run runs a cluster with the files of a setup. The agents in onConsul run program, and the others run Lictor.
//
// The follower joins last. Until then each datacenter has one server, so it is certain which agent gets a call.
func run(t *testing.T, files map[stage]*pki, program string, onConsul []string) outcomes {
	c := harness.New(t, t.TempDir())
	c.CheckAtEnd()
	tr := &trial{t: t, agents: map[string]*harness.Agent{}, files: map[string]stage{}, outcomes: outcomes{}}
	tr.pki = files[atStart]
	tr.start(c, program, onConsul)
	tr.startWithAutoEncrypt()
	tr.join(client)
	tr.join(remote)
	tr.calls("write", http.MethodPut, "/v1/kv/key")
	tr.https()

	tr.pki = files[afterReload]
	tr.reload()
	// Consul keeps the connections that it has. Each snapshot gets a new one.
	tr.calls("snapshot", http.MethodGet, "/v1/snapshot")
	tr.https()

	tr.join(follower)
	tr.raft()
	return tr.outcomes
}

// start starts the agents, and waits until the first server of each datacenter leads.
func (tr *trial) start(c *harness.Cluster, program string, onConsul []string) {
	for _, name := range agentNames {
		add := c.AddServer
		if name == client {
			add = c.AddClient
		}
		a := add(name)
		a.Alone = true
		if slices.Contains(onConsul, name) {
			a.Run(program)
		}
		// A busy machine must not look like a refusal: no handshake times out, no member is suspected, and the follower
		// gets no vote, so that the leader stays.
		a.Set(object{
			"datacenter":  tr.pki.holders[name].datacenter,
			"bootstrap":   name == leader || name == remote,
			"ports":       object{"dns": -1},
			"performance": object{"raft_multiplier": 1, "rpc_hold_timeout": "20ms"},
			"limits":      object{"rpc_handshake_timeout": "10m", "https_handshake_timeout": "10m"},
			"gossip_lan":  object{"probe_interval": "1h"},
			"gossip_wan":  object{"probe_interval": "1h"},
			"autopilot":   object{"server_stabilization_time": "1h"},
		})
		harness.Must(tr.t, tr.pki.write(a))
		tr.agents[name] = a
	}
	independent := slices.DeleteFunc(slices.Clone(agentNames), tr.pki.autoEncrypts)
	for _, name := range independent {
		harness.Must(tr.t, tr.agents[name].Launch())
	}
	for _, name := range independent {
		tr.awaitStart(name)
	}
	for _, name := range []string{leader, remote} {
		if tr.running(name) {
			tr.insist(name, http.MethodPut, "/v1/kv/key")
		}
	}
}

// awaitStart waits until an agent serves its API, or has exited.
func (tr *trial) awaitStart(name string) {
	start := step{what: "start", to: end{name, atStart}}
	err := tr.agents[name].Ready()
	switch {
	case err == nil:
		tr.outcomes[start], tr.files[name] = works, atStart
	case strings.Contains(err.Error(), "has exited with status"):
		tr.outcomes[start] = refused + strings.TrimSpace(tr.agents[name].Log().Tail(5))
	default:
		tr.t.Fatal(err)
	}
}

func (tr *trial) running(names ...string) bool {
	for _, name := range names {
		if tr.files[name] == "" {
			return false
		}
	}
	return true
}

func (tr *trial) end(name string) end { return end{name, tr.files[name]} }

// insist repeats a request that no certificate can stop, until it succeeds.
func (tr *trial) insist(name, method, path string) {
	harness.Must(tr.t, harness.Poll(name+" to answer "+path, func() error {
		_, err := tr.agents[name].Do(method, path, nil)
		return err
	}))
}

// join lets an agent join the leader, and waits until the leader has noticed it.
func (tr *trial) join(name string) {
	if !tr.running(name, leader) {
		return
	}
	path := "/v1/agent/join/" + tr.agents[leader].IP
	switch name {
	case client:
		tr.insist(name, http.MethodPut, path)
		tr.await(leader, "/v1/catalog/nodes", `"client"`)
	case remote:
		tr.insist(name, http.MethodPut, path+"?wan=1")
		tr.await(leader, "/v1/catalog/datacenters", `"dc2"`)
		tr.await(remote, "/v1/catalog/datacenters", `"dc1"`)
	case follower: // raft waits for it
		tr.insist(name, http.MethodPut, path)
	}
}

// await waits until the answer of an agent contains a text.
func (tr *trial) await(name, path, text string) {
	harness.Must(tr.t, harness.Poll(name+" to have "+text+" in "+path, func() error {
		body, err := tr.agents[name].Get(path)
		if err == nil && !strings.Contains(string(body), text) {
			return fmt.Errorf("it has %s", body)
		}
		return err
	}))
}

// transient matches the errors that say nothing about certificates.
var transient = regexp.MustCompile(`(?i)No cluster leader|No path to datacenter|No known \w+ servers|cannot take snapshot now|` +
	`timeout|timed out|deadline|in time|silent`)

// attempt sends a request until an agent answers it with success, or with an error that is not transient.
func (tr *trial) attempt(name, method, path string) (outcome string) {
	harness.Must(tr.t, harness.Poll(name+" to answer "+path, func() error {
		_, err := tr.agents[name].Do(method, path, nil)
		answer, answered := errors.AsType[*harness.StatusError](err)
		switch {
		case err == nil:
			outcome = works
		case answered && !transient.MatchString(answer.Body):
			outcome = refused + answer.Body
		default:
			return err
		}
		return nil
	}))
	return outcome
}

// calls has the client call the leader, and the datacenters call each other.
func (tr *trial) calls(what, method, path string) {
	for _, pair := range [][2]string{{client, leader}, {leader, remote}, {remote, leader}} {
		tr.call(what, pair[0], pair[1], method, path)
	}
}

// refusals is how often a call must fail. Consul 1.7 resets about one in a hundred connections for snapshots that it has accepted.
const refusals = 4

func (tr *trial) call(what, from, to, method, path string) {
	if !tr.running(from, to) {
		return
	}
	s := step{what, tr.end(from), tr.end(to)}
	for range refusals {
		tr.outcomes[s] = tr.attempt(from, method, path+"?dc="+tr.agents[to].Datacenter)
		if tr.outcomes[s] == works {
			return
		}
	}
}

// reload gives the agents their second files, the servers first.
func (tr *trial) reload() {
	for _, name := range []string{leader, follower, remote, client} {
		if !tr.running(name) {
			continue
		}
		harness.Must(tr.t, tr.pki.write(tr.agents[name]))
		outcome := tr.attempt(name, http.MethodPut, "/v1/agent/reload")
		tr.outcomes[step{what: "reload", to: end{name, afterReload}}] = outcome
		if strings.Contains(outcome, "allow-lower-security") {
			outcome = tr.attempt(name, http.MethodPut, "/v1/agent/reload?allow-lower-security")
		}
		tr.outcomes[step{what: "confirmed reload", to: end{name, afterReload}}] = outcome
		if outcome == works {
			tr.files[name] = afterReload
		}
	}
}

var (
	raftFailure     = regexp.MustCompile(`failed to (appendEntries|heartbeat) to.*`)
	identifyFailure = regexp.MustCompile(`(ask server follower at|not adding a server) .*`) // Lictor checks a server before it adds it
)

// lastingFailure returns the line of a leader's log that says why the follower gets no entries, or "". The first failures of Raft
// do not count: a follower that knows servers only by their addresses refuses until it has heard of the leader.
func lastingFailure(log string) string {
	if lines := slices.DeleteFunc(identifyFailure.FindAllString(log, -1), transient.MatchString); len(lines) > 0 {
		return lines[0]
	}
	if lines := slices.DeleteFunc(raftFailure.FindAllString(log, -1), transient.MatchString); len(lines) >= 2*refusals {
		return lines[len(lines)-1]
	}
	return ""
}

// raft waits until the follower has entries, or the leader says why it has none. Then the follower forwards a write.
func (tr *trial) raft() {
	if !tr.running(leader, follower) {
		return
	}
	step := step{"Raft", tr.end(leader), tr.end(follower)}
	harness.Must(tr.t, harness.Poll(step.String(), func() error {
		var self struct {
			Stats struct {
				Raft struct {
					LastIndex int `json:"last_log_index,string"`
				}
			}
		}
		if err := tr.agents[follower].GetJSON("/v1/agent/self", &self); err != nil {
			return err
		}
		if self.Stats.Raft.LastIndex > 0 {
			tr.outcomes[step] = works
			return nil
		}
		if line := lastingFailure(tr.agents[leader].Log().String()); line != "" {
			tr.outcomes[step] = refused + line
			return nil
		}
		return errors.New("the follower has no entries, and the leader has logged no refusal")
	}))
	if tr.outcomes[step] == works {
		tr.call("write", follower, leader, http.MethodPut, "/v1/kv/key")
	}
}

// https calls the API of each agent with and without the operator's certificate, and with old versions of TLS.
func (tr *trial) https() {
	h := tr.pki.holders[operator]
	cert := &tls.Certificate{PrivateKey: tr.pki.issued[operator].key}
	for _, name := range h.chain {
		cert.Certificate = append(cert.Certificate, tr.pki.issued[name].cert.Raw)
	}
	for _, name := range agentNames {
		if !tr.running(name) {
			continue
		}
		from, to := end{operator, tr.pki.stage}, tr.end(name)
		tr.outcomes[step{"HTTPS without a certificate", from, to}] = tr.get(name, &tls.Certificate{}, tls.VersionTLS13)
		for _, version := range []uint16{tls.VersionTLS11, tls.VersionTLS12, tls.VersionTLS13} {
			tr.outcomes[step{"HTTPS up to " + tls.VersionName(version), from, to}] = tr.get(name, cert, version)
		}
	}
}

// get asks an agent over HTTPS. The outcome says which certificate the agent has shown, and whether the operator can verify it.
func (tr *trial) get(name string, cert *tls.Certificate, maxVersion uint16) string {
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		InsecureSkipVerify: true, MinVersion: tls.VersionTLS10, MaxVersion: maxVersion,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil },
	}}
	resp, err := (&http.Client{Transport: transport, Timeout: harness.Patience}).Get(
		"https://" + tr.agents[name].Addr(harness.HTTPSPort) + "/v1/agent/members")
	if os.IsTimeout(err) {
		tr.t.Fatal(err)
	}
	if err != nil {
		return refused + err.Error()
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(resp.Body)
		return refused + string(body)
	}

	leaf := resp.TLS.PeerCertificates[0]
	options := x509.VerifyOptions{Roots: tr.pki.pool(tr.pki.holders[operator].trusts), Intermediates: x509.NewCertPool()}
	for _, c := range resp.TLS.PeerCertificates[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err = leaf.Verify(options)
	if tr.pki.autoEncrypts(name) && tr.pki.holders[name].noCertificate {
		return works + ", with the certificate from the servers" // the operator does not have their CA
	}
	return fmt.Sprintf("%s, certificate %s, verified %t", works, leaf.Subject.OrganizationalUnit, err == nil)
}

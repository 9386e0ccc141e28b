package takeover_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/tlsutil"
)

// Two datacenters with access control and auto_encrypt go to Lictor, back to Consul, and to Lictor for good. At each stage, both sign the
// certificates of services and of clients. In each datacenter, the first client runs Lictor, and the second one Consul.
func TestTwoDatacenters(t *testing.T) {
	t.Parallel()
	dc1 := newCluster(t, true)
	dc1.takeOver()
	dc2 := dc1.addSecondary() // gets its intermediate from Lictor
	dc2.signs(dc1)
	dc2.takeOver()
	both := []*cluster{dc1, dc2}
	for _, m := range both {
		m.signs(dc1)
	}

	// Programs that wait for their next certificate get it from Consul.
	var waiting []func()
	for _, m := range both {
		// The second client runs Consul. With access control, 1.7 may miss a new CA after its servers have restarted, even if they all
		// run Consul. So it is asked for another certificate, which must have a higher index too.
		waiting = append(waiting, m.awaitNextLeaf(m.clients[0], "waiting"), m.awaitNextLeaf(m.clients[1], "another"))
	}
	for _, m := range both {
		m.follow(m.guide(m.client, "-back"), m.release.Program).end(0, "All servers run Consul again")
	}
	next, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	must(t, err)
	dc1.write(dc1.leader(), http.MethodPut, "/v1/connect/ca/configuration",
		fmt.Sprintf(`{"Provider": "consul", "Config": {"PrivateKey": %q, "CSRMaxPerSecond": 0}}`, next.Key))
	for _, await := range waiting {
		await()
	}

	// The primary datacenter keeps Consul's CA for as long as the other one can go back.
	for _, m := range both {
		m.signs(dc1)
		m.exchange(lictor, m.servers...)
		m.signs(dc1)
	}
	shared := dc1.activeRoot()
	dc1.guide(dc1.client, "-yes").end(0, "The takeover is finished")
	if _, err := dc1.run(dc1.leader(), "authority", "rotate"); !strings.Contains(fmt.Sprint(err), "finish the takeover of dc2") {
		t.Errorf("a new CA for dc1: %v", err)
	}
	dc2.guide(dc2.client, "-yes").end(0, "this datacenter gets its own CA")
	poll(t, "Consul's records to leave dc1", func() error {
		if _, err := dc1.leader().Get("/v1/connect/ca/configuration"); err == nil {
			return errors.New("it has Consul's configuration of the CA")
		}
		return nil
	})
	if dc1.activeRoot() != shared {
		t.Error("the finish in dc2 has changed the CA of dc1")
	}
	dc1.signs(dc1)
	_, err = dc1.run(dc1.leader(), "authority", "rotate")
	must(t, err)
	for _, m := range both {
		poll(t, "a CA of its own", func() error {
			if m.activeRoot() == shared {
				return errors.New("it has that of Consul")
			}
			return nil
		})
		for _, client := range m.clients {
			m.write(client, http.MethodPut, "/v1/kv/with-the-old-certificate", "")
		}
		m.signs(m)
		m.exchange(lictor, m.clients[1])
		poll(t, "the old CAs to go", func() error { _, err := m.run(m.leader(), "authority", "rotate", "-finish"); return err })
		saved, err := m.client.Get("/v1/snapshot")
		must(t, err)
		m.write(m.client, http.MethodPut, "/v1/snapshot", string(saved))
		m.exchange(lictor, m.servers...)
		m.signs(m)
	}
	dc2.write(dc2.client, http.MethodPut, "/v1/kv/across?dc=dc1", "")
}

// addSecondary starts the datacenter dc2 with Consul.
func (m *cluster) addSecondary() *cluster {
	m.Helper()
	dc2 := &cluster{T: m.T, agents: m.agents, release: m.release, secured: m.secured}
	add := func(a *harness.Agent) *harness.Agent {
		a.Set(keys{"datacenter": "dc2"})
		return dc2.add(a)
	}
	for _, name := range []string{"t1", "t2", "t3"} {
		s := add(m.agents.AddServer(name))
		s.Set(keys{
			"bootstrap_expect": 3, "autopilot": keys{"server_stabilization_time": "1s"},
			"retry_join_wan": []string{m.servers[0].IP}, "retry_interval_wan": "200ms",
			"acl": keys{"enable_token_replication": true, "tokens": keys{"replication": rootToken}},
		})
		dc2.servers = append(dc2.servers, s)
	}
	dc2.start(dc2.servers...)
	dc2.leaf(dc2.servers[0], "first")
	dc2.clients = []*harness.Agent{add(m.agents.AddClient("d1")), add(m.agents.AddClient("d2"))}
	dc2.client = dc2.clients[0]
	dc2.start(dc2.clients...)
	return dc2
}

// takeOver rehearses, and then replaces the first client and all servers. The way back stays open.
func (m *cluster) takeOver() {
	m.Helper()
	must(m, m.agents.WaitMembers())
	g := m.guide(m.client, "-rehearse")
	g.end(0, "Lictor returns the same responses")
	if out := g.out.String(); !regexp.MustCompile(`filtered lists +\d\d +0.*\ncertificates +1 +0`).MatchString(out) || strings.Contains(out, "?filter=") {
		m.Errorf("the rehearsal has not asked with all filters, or has not signed:\n%s", out)
	}
	m.exchange(lictor, m.client)
	m.write(m.client, http.MethodPut, "/v1/kv/replaced", "")
	m.follow(m.guide(m.client, "-servers-first"), lictor).end(0, "Take as long as you like")
}

// follow starts a program on each server that the command names. Each of them signs at once.
func (m *cluster) follow(g *guided, program string) *guided {
	m.Helper()
	for range m.servers {
		s := g.next()
		m.exchange(program, s)
		m.leaf(s, rand.Text())
	}
	return g
}

// signs checks that the clients get their certificates at a start, and that a program in the datacenter verifier accepts their services.
func (m *cluster) signs(verifier *cluster) {
	m.Helper()
	m.leaf(m.servers[0], rand.Text())
	for _, client := range m.clients {
		client.Kill()
	}
	m.start(m.clients...)
	for _, a := range slices.Concat(m.clients, m.servers) {
		must(m, tlsutil.VerifyIssued([]byte(m.leaf(a, rand.Text()).CertPEM), []byte(verifier.activeRoot())))
	}
}

type leaf struct {
	CertPEM     string
	ModifyIndex uint64
}

const leafPath = "/v1/agent/connect/ca/leaf/"

func (m *cluster) leaf(a *harness.Agent, service string) (cert leaf) {
	m.Helper()
	poll(m, "a certificate at "+a.Name, func() error { return a.GetJSON(leafPath+strings.ToLower(service), &cert) })
	return cert
}

// awaitNextLeaf gets a certificate for the service "waiting", and returns a function that waits for a later one for service. Only a higher
// index wakes a blocking query.
func (m *cluster) awaitNextLeaf(a *harness.Agent, service string) (await func()) {
	m.Helper()
	first := m.leaf(a, "waiting")
	return func() {
		poll(m, "the next certificate at "+a.Name, func() error {
			var next leaf
			err := a.GetJSON(fmt.Sprintf("%s%s?index=%d&wait=5s", leafPath, service, first.ModifyIndex), &next)
			if err == nil && next.ModifyIndex <= first.ModifyIndex {
				err = fmt.Errorf("the index goes from %d to %d", first.ModifyIndex, next.ModifyIndex)
			}
			return err
		})
	}
}

// activeRoot returns the certificate of the CA that signs.
func (m *cluster) activeRoot() (cert string) {
	m.Helper()
	var found struct {
		Roots []struct {
			RootCert string
			Active   bool
		}
	}
	poll(m, "the CAs", func() error { return m.servers[0].GetJSON("/v1/connect/ca/roots", &found) })
	for _, r := range found.Roots {
		if r.Active {
			cert = r.RootCert
		}
	}
	return cert
}

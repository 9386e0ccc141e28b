package takeover_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

// Programs rely on the lifetime of services' certificates, and on the names in a client's certificate. The lifetime stays. The rehearsal lists
// exactly the names that go, and its advice brings one of them back.
func TestCertificatesThroughATakeover(t *testing.T) {
	t.Parallel()
	m := &cluster{T: t, release: consul.Find(t), agents: harness.New(t, t.TempDir())}
	m.secured = newSecured(m)
	s, client := m.add(m.agents.AddServer("s1")), m.add(m.agents.AddClient("c1"))
	s.Set(keys{"bootstrap_expect": 1})
	m.start(s)
	put := func(path, body string, args ...any) string {
		return m.write(s, http.MethodPut, path, fmt.Sprintf(body, args...))
	}
	const rules = `node_prefix "" { policy = "write" } service "web" { policy = "write" }`
	policy := put("/v1/acl/policy", `{"Name": "agent", "Rules": %q}`, rules)
	put("/v1/acl/token", `{"SecretID": %q, "Policies": [{"Name": "agent"}]}`, agentToken)
	put("/v1/connect/ca/configuration", `{"Provider": "consul", "Config": {"LeafCertTTL": "720h", "IntermediateCertTTL": "8760h", "CSRMaxPerSecond": 0}}`)
	names := []string{"c1.example.com", "web.service.consul", "db.service.consul", "*.example.org"}
	client.Set(keys{"auto_encrypt": keys{"tls": true, "dns_san": names}, "ports": keys{"https": 8501}})
	m.start(client)
	must(t, m.agents.WaitMembers())

	wantMissing := func(when string, want ...string) {
		t.Helper()
		conn, err := tls.Dial("tcp", client.Addr(harness.HTTPSPort), &tls.Config{InsecureSkipVerify: true}) // only the names matter
		must(t, err)
		defer conn.Close()
		has := conn.ConnectionState().PeerCertificates[0].DNSNames
		missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(has, name) })
		if !slices.Equal(missing, want) {
			t.Errorf("%s, the certificate lacks %q, want %q", when, missing, want)
		}
	}
	wantLifetime := func(when string) {
		t.Helper()
		var leaf struct{ ValidBefore time.Time }
		service := strings.ReplaceAll(when, " ", "-") // another one each time, because agents cache certificates
		poll(t, "a certificate", func() error { return s.GetJSON("/v1/agent/connect/ca/leaf/"+service, &leaf) })
		if left := time.Until(leaf.ValidBefore).Round(time.Hour); left != 720*time.Hour {
			t.Errorf("%s, a service gets a certificate for %s", when, left)
		}
	}
	if !m.release.Before("1.12") { // a client of Consul 1.7.3 serves HTTPS without its additional names
		wantMissing("with Consul")
	}
	wantLifetime("with consul")

	rehearsal := m.guide(client, "-rehearse")
	rehearsal.end(2, "-accept=auto_encrypt.dns_san")
	lost := []string{"db.service.consul", "*.example.org"}
	for _, name := range names {
		if said := rehearsal.out.String(); strings.Contains(said, name) != slices.Contains(lost, name) {
			t.Errorf("the rehearsal is wrong about %s:\n%s", name, said)
		}
	}

	command := m.guide(s, "-yes", "-accept=auto_encrypt.dns_san")
	command.await("Replace the clients first", 1)
	m.exchange(lictor, client)
	m.exchange(lictor, command.next())
	command.end(0, "The takeover is finished")
	wantLifetime("after the finish")
	m.exchange(lictor, client)
	wantMissing("with Lictor", lost...)

	put("/v1/acl/policy/"+policy, `{"Name": "agent", "Rules": %q}`, rules+` service "db" { policy = "write" }`)
	m.exchange(lictor, client)
	wantMissing("with the permission", "*.example.org")

	poll(t, "Consul's records of its CA to go", func() error {
		if b, err := s.Get("/v1/connect/ca/configuration"); err == nil {
			return fmt.Errorf("its configuration is %s", b)
		}
		return nil
	})
	m.exchange(lictor, s)
	wantLifetime("after a restart")
}

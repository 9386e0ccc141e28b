package httpapi

import (
	"encoding/json"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/httpapi/trust"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/routetable"
	"lictor/tlsutil"
)

// The CAs of the fake servers. The new one is active.
var oldCA, newCA = sync.OnceValue(func() *tlsutil.Pair { return makeCA("old") }), sync.OnceValue(func() *tlsutil.Pair { return makeCA("new") })

func makeCA(name string) *tlsutil.Pair {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", CommonName: name, Days: 2})
	if err != nil {
		panic(err)
	}
	return ca
}

func fingerprint(t *testing.T, ca *tlsutil.Pair) string {
	t.Helper()
	id, err := tlsutil.CAFingerprint(ca.Cert)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func TestCARoots(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	get := func(path string) (contentType, body string) {
		t.Helper()
		resp := do(t, "GET", "http://"+addr+path, "")
		b, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != 200 {
			t.Fatalf("%s: %d %s, %v", path, resp.StatusCode, b, err)
		}
		return resp.Header.Get("Content-Type"), string(b)
	}
	var answer struct {
		ActiveRootID, TrustDomain string
		Roots                     []struct {
			ID, RootCert string
			Active       bool
		}
	}
	_, body := get("/v1/connect/ca/roots?dc=dc2")
	if err := json.Unmarshal([]byte(body), &answer); err != nil {
		t.Fatal(err)
	}
	if answer.ActiveRootID != "ca" || answer.TrustDomain != "id.consul" || len(answer.Roots) != 2 || !answer.Roots[1].Active || answer.Roots[1].RootCert != string(newCA().Cert) {
		t.Errorf("%+v", answer)
	}
	if req := lastCall[*wire.DCSpecificRequest](t, f.servers, "ConnectCA.Roots"); req.Datacenter != "dc2" {
		t.Errorf("asked datacenter %q", req.Datacenter)
	}
	if kind, body := get("/v1/agent/connect/ca/roots?pem=true"); kind != "application/pem-certificate-chain" || body != string(oldCA().Cert)+string(newCA().Cert) {
		t.Errorf("%s: %q", kind, body)
	}
}

func TestAuthorityStatus(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	ends, now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC), time.Now()
	report := func(issued bool) *wire.EncryptionReport {
		return &wire.EncryptionReport{Certificates: []wire.EncryptionCertificate{{Kind: "rpc", Issued: issued}, {Kind: "ca"}}}
	}
	newTrust, oldTrust := []string{fingerprint(t, oldCA()), fingerprint(t, newCA())}, []string{fingerprint(t, oldCA())}
	f.rows = []wire.EncryptionRow{
		{Node: "issued", Server: true, Source: wire.EncryptionFromReport, Certificate: "server", CertNotAfter: ends, Trusts: newTrust, Report: report(true)},
		{Node: "by hand", Source: wire.EncryptionFromReport, Certificate: "client", CertNotAfter: ends, Trusts: oldTrust, Report: report(false)},
		{Node: "bare", Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{}},
		{Node: "cut", Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{Cut: true}},
		{Node: "silent", Source: wire.EncryptionFromTag, Certificate: "client", CertNotAfter: ends},
		{Node: "silent and bare", Source: wire.EncryptionFromTag},
		{Node: "outsider", Source: wire.EncryptionFromNothing},
		{Datacenter: "dc2", Source: wire.EncryptionUnreachable},
	}
	f.replies["Authority.ListTokens"] = wire.IndexedJoinTokens{Tokens: []*wire.JoinToken{{Uses: 1, Expires: now.Add(time.Hour)}, {Uses: 1, Expires: now.Add(-time.Hour)}}}
	lost := wire.AwayAgent{Node: "lost", Datacenter: "dc1"} // gossip has no row for it
	f.replies[wire.MethodSecureStatus] = wire.SecureStatus{Datacenters: []wire.SecureProgress{{Away: []wire.AwayAgent{lost}}}}
	ask := func() (status trust.AuthorityStatus) {
		t.Helper()
		resp := do(t, "GET", "http://"+addr+"/v1/authority?dc=dc1", "")
		if err := json.NewDecoder(resp.Body).Decode(&status); err != nil || resp.StatusCode != 200 {
			t.Fatalf("%d, %v", resp.StatusCode, err)
		}
		return status
	}
	status := ask()
	if len(status.CAs) != 2 || status.CAs[0].Active || !status.CAs[1].Active || status.CAs[1].Name != "new" || status.CAs[1].Fingerprint != newTrust[1] {
		t.Errorf("CAs %+v", status.CAs)
	}
	if status.OpenTokens == nil || *status.OpenTokens != 1 {
		t.Errorf("open tokens: %v, want 1", status.OpenTokens)
	}
	if want := (wire.EncryptionRequest{Datacenter: "dc1", LocalOnly: true}); f.encryption != want {
		t.Errorf("asked for %+v, want %+v", f.encryption, want)
	}
	want := map[string]string{"issued": "issued yes", "by hand": "by hand no", "bare": "none no", "cut": " ?", "silent": " ?", "silent and bare": "none ?", "outsider": " ?"}
	want["lost"] = " ?"
	if len(status.Agents) != len(want) {
		t.Errorf("%d agents, want %d", len(status.Agents), len(want))
	}
	for _, agent := range status.Agents {
		trusts := "?"
		if agent.TrustsCA != nil {
			trusts = map[bool]string{true: "yes", false: "no"}[*agent.TrustsCA]
		}
		if got := agent.Certificate + " " + trusts; got != want[agent.Node] || agent.Server != (agent.Node == "issued") {
			t.Errorf("%s: %q, want %q", agent.Node, got, want[agent.Node])
		}
		if strings.Contains(agent.NeedsOldCA, "it is down") != (agent.Node == "lost") {
			t.Errorf("%s needs the old CA because %q", agent.Node, agent.NeedsOldCA)
		}
	}

	// A client agent may not ask for tokens, but for everything else.
	f.client = true
	asked := f.count("Authority.ListTokens")
	if status := ask(); status.OpenTokens != nil || len(status.Agents) != len(want) {
		t.Errorf("on a client agent: %+v", status)
	}
	if f.count("Authority.ListTokens") != asked {
		t.Error("a client agent asks the servers for what they refuse")
	}
	f.refuse = map[string]error{"ConnectCA.Roots": rpc.RemoteError("no leader")}
	resp := do(t, "GET", "http://"+addr+"/v1/authority", "")
	if b, _ := io.ReadAll(resp.Body); resp.StatusCode != 500 || !strings.Contains(string(b), "no leader") {
		t.Errorf("an error of the servers: %d %s", resp.StatusCode, b)
	}
}

func TestAuthorityImport(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	put := func(cert, key []byte) (int, string) {
		t.Helper()
		body, err := json.Marshal(map[string]string{"Cert": string(cert), "Key": string(key)})
		if err != nil {
			t.Fatal(err)
		}
		resp := do(t, "PUT", "http://"+addr+"/v1/authority/import", string(body))
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(b)
	}
	ca := newCA()
	if code, text := put(ca.Cert, oldCA().Key); code != 400 || f.imported != nil {
		t.Errorf("a key that does not fit: %d %s", code, text)
	}
	if code, text := put(ca.Cert, ca.Key); code != 200 || !strings.Contains(string(f.imported), string(ca.Key)) {
		t.Errorf("%d %s", code, text)
	}
}

// A client agent refuses what only servers do, and does not ask them.
func TestRoutesOfServersOnAClientAgent(t *testing.T) {
	f := newFake(t, 1)
	f.client = true
	_, addr := serve(t, Config{Backend: f}, false)
	for _, row := range routetable.Rows {
		if row.OnlyServers == "" {
			continue
		}
		for _, r := range row.Requests() {
			answerHas(t, addr, r.Method+" "+strings.ReplaceAll(r.Path, "{}", "n"), 403, "only the servers of a datacenter can "+row.OnlyServers)
		}
	}
	golden{"PUT", "/v1/authority/finish", "{", 400, ""}.check(t, addr)
}

package report_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/report"
	"lictor/rpc/wire"
)

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const key, caID = "00112233445566aa", "cacacacacacacaca"

// member has what the status and the tests say about one agent.
type member struct {
	row   wire.EncryptionRow
	tests proof.Member
}

// cluster is what a Source knows. refuses has the errors of tests by datacenter.
type cluster struct {
	members []*member
	refuses map[string]error
}

func certificate(subject, id, signer string) wire.CertificateDescription {
	return wire.CertificateDescription{
		Subject: subject, Issuer: "CN=CA", Fingerprint: "sum-" + subject, KeyID: id, SignerID: signer, Key: "ECDSA P-256", Signature: "ECDSA-SHA256",
		NotBefore: now.AddDate(0, 0, -10), NotAfter: now.AddDate(0, 0, 100),
	}
}

// add adds a strict member.
func (c *cluster) add(name, dc string, server bool) *member {
	addr := fmt.Sprintf("10.0.0.%d:8301", len(c.members)+1)
	m := &member{
		row: wire.EncryptionRow{
			Node: name, ID: "id-" + name, Datacenter: dc, Address: addr, Build: "lictor-1.0.0", Server: server, Status: "alive", Source: wire.EncryptionFromReport,
			Gossip: "strict", Key: key, RPC: "strict", VerifyServerHostname: true, RefusesGossip: true, RefusesRPC: true, Certificate: "server", CertNotAfter: now.AddDate(0, 0, 100), CA: caID, Trusts: []string{caID},
			Report: &wire.EncryptionReport{
				LAN: wire.EncryptionGossip{Posture: "strict", Key: key, VerifyIncoming: true, VerifyOutgoing: true},
				RPC: wire.EncryptionRPC{Posture: "strict", Listens: server, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true},
			},
		},
		tests: proof.Member{
			Name: name, Datacenter: dc, Pool: "LAN", Address: addr, Status: "alive", Server: server, Strict: true,
			Checks: []proof.Check{{Probe: proof.GossipPlain, Saw: "refused", OK: true}, {Probe: proof.GossipKey, Saw: "answered", OK: true}, {Probe: proof.Settings, Saw: "strict", OK: true}},
			Inventory: &wire.EncryptionInventory{
				KeyBits: map[string]int{key: 128}, Listeners: []wire.EncryptionListener{{Kind: "dns", Addr: "127.0.0.1:8600", Local: true}},
				RPC: wire.TLSInventory{
					MinVersion: "TLS 1.2", Chain: []wire.CertificateDescription{certificate("CN="+name, "", caID)}, CAs: []wire.CertificateDescription{certificate("CN=CA", caID, caID)},
				},
			},
		},
	}
	if server {
		m.tests.RPC = &proof.Handshake{Version: "TLS 1.2", CipherSuite: "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", KeyExchange: "CurveP384"}
	}
	c.members = append(c.members, m)
	return m
}

// fail replaces the result of a probe.
func (m *member) fail(probe, saw, why string) {
	m.tests.Strict = false
	for i, c := range m.tests.Checks {
		if c.Probe == probe {
			m.tests.Checks[i] = proof.Check{Probe: probe, Saw: saw, Why: why}
		}
	}
}

func newCluster() *cluster {
	c := &cluster{}
	c.add("s1", "dc1", true)
	c.add("c1", "dc1", false)
	return c
}

func (c *cluster) report() *report.Report {
	status := &wire.EncryptionStatus{}
	for _, m := range c.members {
		status.Rows = append(status.Rows, m.row)
	}
	status.Verdict = encryption.Judge(status.Rows, now)
	return report.Make(report.Source{Status: status, Verify: func(dc string) (*proof.Report, error) {
		if dc == "" {
			dc = "dc1"
		}
		p := &proof.Report{Node: "s1", Datacenter: dc, Key: key, Strict: true}
		for _, m := range c.members {
			if m.tests.Datacenter == dc {
				p.Members, p.Strict = append(p.Members, m.tests), p.Strict && (m.tests.Strict || m.tests.Status != "alive")
			}
		}
		return p, c.refuses[dc]
	}}, now)
}

func written(t *testing.T, write func() ([]byte, error)) string {
	t.Helper()
	b, err := write()
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// wantTexts fails if a text is missing, or if one that begins with ! is there.
func wantTexts(t *testing.T, doc string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(doc, text) == absent {
			t.Errorf("%q is there: %v\n%s", text, absent, doc)
		}
	}
}

func TestSaysWhatWasShown(t *testing.T) {
	for _, tc := range []struct {
		name   string
		change func(c *cluster, client *member)
		result report.Result
		texts  []string
	}{
		{"strict", func(*cluster, *member) {}, report.Strict, []string{
			"All 2 members are strict", "AES-128-GCM", "**Cipher suite:** TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "**Cipher suite:** not observed", "!post-quantum",
			"In plaintext within one machine: DNS (2 members)", "2026-02-19 (10 days ago) | 2026-06-09 (in 100 days) | sum-CN=c1", "lists 2 certificates",
			"closed there can be open at another address",
		}},
		{"a test contradicts the settings", func(_ *cluster, m *member) {
			m.fail(proof.GossipPlain, "UDP accepted, TCP refused", "it accepts plaintext gossip over UDP")
		}, report.NotStrict, []string{"1 of 2 members is not strict: c1.dc1", "| LAN gossip | partly encrypted | c1.dc1 |", "NOT PASSED"}},
		{"a port cannot be reached", func(_ *cluster, m *member) {
			m.fail(proof.GossipKey, "unreachable", "its gossip port cannot be reached from here")
		}, report.NotProven, []string{"1 of 2 members is not proven to be strict: c1.dc1", "cannot be reached"}},
		{"down", func(_ *cluster, m *member) {
			m.row.Status, m.row.Source, m.row.Report = "failed", wire.EncryptionFromTag, nil
			m.tests.Status, m.tests.Strict, m.tests.Checks, m.tests.Inventory = "failed", false, nil, nil
		}, report.NotProven, []string{"is down, and was not tested: c1.dc1", "was last announced as strict", "| LAN gossip | unknown | c1.dc1 |", "| DNS | unknown | c1.dc1 |"}},
		{"Consul", func(_ *cluster, m *member) {
			m.row = wire.EncryptionRow{Node: "c1", Datacenter: "dc1", Build: "1.7.3", Status: "alive", Source: wire.EncryptionFromNothing}
			m.tests.Inventory = nil
			m.fail(proof.Settings, "not proven", "its settings are unknown")
		}, report.NotProven, []string{"Consul 1.7.3", "| RPC | unknown | c1.dc1 |", "| LAN gossip | encrypted | all 2 members |"}},
		{"plaintext", func(c *cluster, _ *member) {
			for _, m := range c.members {
				m.row.Gossip, m.row.Key, m.row.RPC, m.row.Certificate, m.row.CA = "plain", "", "plain", "", ""
				m.row.Report = &wire.EncryptionReport{LAN: wire.EncryptionGossip{Posture: "plain"}, RPC: wire.EncryptionRPC{Posture: "plain"}}
				m.tests.Inventory, m.tests.RPC = &wire.EncryptionInventory{}, nil
				m.fail(proof.GossipPlain, "accepted", "it accepts plaintext gossip")
			}
		}, report.NotStrict, []string{"In plaintext on the network: LAN gossip (2 members), RPC (2 members)", "!AES", "!| encrypted |", "!the member itself"}},
		{"too few rights", func(c *cluster, _ *member) {
			c.refuses = map[string]error{"dc1": errors.New("Permission denied")}
		}, report.NotProven, []string{"could not be run in datacenter dc1: Permission denied", "!passed", "!TLS 1.2"}},
		{"two datacenters", func(c *cluster, _ *member) { c.add("c1", "dc2", true) }, report.Strict, []string{"All 3 members are strict", "c1.dc1", "c1.dc2"}},
		{"a datacenter does not answer", func(c *cluster, _ *member) {
			c.members = append(c.members, &member{row: encryption.Unreachable("dc2", nil, errors.New("no path"))[0]})
		}, report.NotProven, []string{"The datacenter dc2 did not answer", "no path", "| dc2 | unknown | 0 | unknown | not tested |"}},
		{"a new CA", func(_ *cluster, m *member) {
			m.row.CA, m.row.OlderCAs = "0000000000000002", []string{caID}
			m.tests.Inventory.RPC.CAs = append(m.tests.Inventory.RPC.CAs, certificate("CN=Next", m.row.CA, m.row.CA))
		}, report.Strict, []string{"dc1 is changing its CA", "**CN=Next:** Trusted for RPC by c1.dc1", "**CN=CA:** Trusted for RPC by all 2 members"}},
		{"the age of a key", func(c *cluster, m *member) {
			c.members[0].tests.Inventory.KeysSince, m.tests.Inventory.KeysSince = now.Add(-72*time.Hour), now.Add(-time.Hour)
		}, report.Strict, []string{"(3 days ago) |", "!Backups"}},
		{"backups over plain HTTP", func(c *cluster, _ *member) {
			c.members[0].tests.Inventory.Bucket = &wire.BucketInventory{Endpoint: true, PlainHTTP: true}
		}, report.Strict, []string{"In plaintext on the network: Backups (1 member)", "**s1.dc1:** Backups are sent over plain HTTP"}},
		{"encrypted backups over plain HTTP", func(c *cluster, _ *member) {
			c.members[0].tests.Inventory.Bucket = &wire.BucketInventory{Endpoint: true, PlainHTTP: true, Age: true}
		}, report.Strict, []string{"| Backups | encrypted | s1.dc1 | 0 of 1 |", "encrypted with age", "the bucket proves nothing"}},
		{"backups to an endpoint that the settings do not name", func(c *cluster, _ *member) {
			c.members[0].tests.Inventory.Bucket = &wire.BucketInventory{}
		}, report.Strict, []string{"| Backups | unknown | s1.dc1 |", "which may have plain HTTP"}},
		{"the local port is open", func(_ *cluster, m *member) {
			m.tests.Inventory.Listeners = []wire.EncryptionListener{{Kind: "local", Addr: "0.0.0.0:8400", VerifyIncoming: true}}
		}, report.Strict, []string{"In plaintext on the network: Local port (1 member)", "(rpc_auth_key), in plaintext"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := newCluster()
			tc.change(c, c.members[1])
			r := c.report()
			if r.Result != tc.result {
				t.Errorf("the result is %q, want %q: %v", r.Result, tc.result, r.Findings)
			}
			wantTexts(t, written(t, r.Markdown), tc.texts...)
		})
	}
}

func TestSummaryMentionsDamageAndWarnings(t *testing.T) {
	c := newCluster()
	summary := func() string { return strings.Join(c.report().Summary, "\n") }
	wantTexts(t, summary(), "!cannot talk", "!warning")
	c.members[1].row.CertNotAfter = now.Add(time.Hour)
	wantTexts(t, summary(), "!cannot talk", "There is 1 warning.")
	c.members[1].row.Key = "ffeeddccbbaa9988"
	wantTexts(t, summary(), "Some members cannot talk to each other now.")
}

// Only the table of certificates grows with the cluster.
func TestManyMembers(t *testing.T) {
	c := newCluster()
	for i := range 200 {
		m := c.add(fmt.Sprintf("web%03d", i), "dc1", false)
		if i >= 150 {
			m.row.PlainAPI = true
			m.row.Report.API = []wire.EncryptionListener{{Kind: "http", Addr: strings.Replace(m.row.Address, "8301", "8500", 1)}}
		}
	}
	doc, _, _ := strings.Cut(written(t, c.report().Markdown), "## Certificates of members")
	if n := strings.Count(doc, "\n"); n > 220 {
		t.Errorf("%d lines:\n%s", n, doc)
	}
	wantTexts(t, doc, "50 of 202 members are not strict: web150.dc1", "and 42 more", "web199.dc1", "web149.dc1", "!10.0.0.")
	if strings.Index(doc, "### Not strict: 50 client agents") > strings.Index(doc, "### Strict") {
		t.Errorf("the exceptions are not first:\n%s", doc)
	}
}

func TestNamesStayText(t *testing.T) {
	c := newCluster()
	const name = "<img src=x>|[a](http://b)*c* _d_ `e`\n# f\x1b[31m\u202e"
	c.add(name, "dc1", false).fail(proof.GossipPlain, "accepted", name)
	c.add("1. one", "dc1", false)
	r := c.report()
	wantTexts(t, written(t, r.Markdown), `\<img src=x\>\|\[a\](http\:\/\/b)\*c\* \_d\_ `+"\\`e\\`"+`\\n\# f\\x1b\[31m\\u202e`, `| 1\. one.dc1 |`, "!\n# f", "!\x1b", "!\u202e", "!x>")
	wantTexts(t, written(t, r.HTML), "CN=&lt;img src=x&gt;", "!<img", "!\x1b", "!\u202e")
}

func TestChanges(t *testing.T) {
	c := newCluster()
	c.add("gone", "dc1", false)
	old, err := report.Parse([]byte(written(t, c.report().JSON)))
	if err != nil {
		t.Fatal(err)
	}
	since := func() string {
		r := c.report()
		if err := r.Compare(old); err != nil {
			return err.Error()
		}
		changes, _, _ := strings.Cut(written(t, r.Markdown), "## Summary")
		return changes
	}
	wantTexts(t, since(), "Changes since 2026-03-01 12:00:00 UTC", "None")

	c.members = c.members[:2]
	c.add("new", "dc1", false)
	c.members[0].tests.RPC.Version = "TLS 1.3"
	c.members[0].row.OtherKeys = []string{"ffffffffffffffff"}
	c.members[1].tests.Inventory.RPC.Chain[0].Fingerprint = "renewed"
	c.members[1].fail(proof.GossipPlain, "accepted", "it accepts plaintext gossip")
	wantTexts(t, since(), "cluster was “strict”, and is now “not strict”", "**new.dc1:** The member is new", "**gone.dc1:** The member is no longer listed",
		"**s1.dc1:** RPC: protocol was “TLS 1.2”, and is now “TLS 1.3”", "**c1.dc1:** LAN gossip was “encrypted”, and is now “partly encrypted”",
		"Gossip key newly listed: ffffffffffffffff", "**c1.dc1:** The certificate for RPC was replaced")

	for _, m := range c.members {
		m.row.ID += "-other"
	}
	wantTexts(t, since(), "another cluster")
	old.Datacenters[0].ClusterID, c.members[0].tests.Inventory.ClusterID = "same", "same"
	wantTexts(t, since(), "Another agent has this name now")
}

func TestParseRefuses(t *testing.T) {
	good := written(t, newCluster().report().JSON)
	for text, want := range map[string]string{
		"": "not JSON", good[:len(good)/2]: "not complete", "# Encryption report": "not JSON", "null": "not an encryption report", "[1]": "not an encryption report",
		`{"Rows": []}`: "not an encryption report", `{"Format": "lictor-encryption-report/1"}`: "damaged",
		strings.Replace(good, `"Keys": [`, `"Keys": [1, `, 1): "damaged", strings.Replace(good, "report/1", "report/2", 1): "newer version",
	} {
		if _, err := report.Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: %v, want %q", text, err, want)
		}
	}
}

// The old tag of a member that is down shows neither plaintext nor a key that is still in use.
func TestTagThatLags(t *testing.T) {
	c := newCluster()
	m := c.add("old", "dc1", false)
	m.row = wire.EncryptionRow{
		Node: "old", Datacenter: "dc1", Build: m.row.Build, Status: "failed", Source: wire.EncryptionFromTag, TagMayLag: true,
		Gossip: "ready", Key: "0ddddddddddddddd", RPC: "plain",
	}
	m.tests = proof.Member{Name: "old", Datacenter: "dc1", Pool: "LAN", Status: "failed"}
	wantTexts(t, written(t, c.report().Markdown), "Result: not proven", "down, and was not tested: old.dc1", "!0ddddddddddddddd", "!In plaintext on the network")
}

func BenchmarkReport(b *testing.B) {
	for _, agents := range []int{500, 5000} {
		b.Run(fmt.Sprint(agents), func(b *testing.B) {
			c := newCluster()
			for i := range agents {
				if m := c.add(fmt.Sprintf("web%05d", i), "dc1", false); i%2 == 0 {
					m.row.Gossip = "ready"
					m.fail(proof.GossipPlain, "accepted", fmt.Sprint("a reason that only this member has: ", i))
				}
			}
			for b.Loop() {
				r := c.report()
				if err := r.Compare(r); err != nil {
					b.Fatal(err)
				}
				r.Markdown()
			}
		})
	}
}

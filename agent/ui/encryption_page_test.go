package ui

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func TestReportDownload(t *testing.T) {
	const verify = "PUT /v1/operator/encryption/verify"
	for _, from := range []string{near, far} {
		u, a := pagesOf(t, map[string]string{
			"GET /v1/operator/encryption": `{"Rows": [{"Node": "n1", "Datacenter": "dc1", "Status": "alive"}]}`,
			verify:                        `{"Node": "n1", "Datacenter": "dc1"}`,
		})
		for format, begin := range map[string]string{"html": "<!doctype html>", "md": "# Encryption report", "json": "{"} {
			w := ask(u, from, "POST", "encryption/report", url.Values{"format": {format}}, nil)
			if !strings.HasPrefix(w.Body.String(), begin) || !strings.HasSuffix(w.Header().Get("Content-Disposition"), "."+format+`"`) {
				t.Errorf("%s: %v\n%s", format, w.Header(), w.Body)
			}
			if !slices.Contains(a.asked, verify+" ") {
				t.Errorf("from %s, the API was asked %q:\n%s", from, a.asked, w.Body)
			}
		}
		if w := ask(u, from, "POST", "encryption/report", url.Values{"format": {"exe"}}, nil); w.Code != http.StatusBadRequest {
			t.Errorf("an unknown format: %d", w.Code)
		}
	}
}

// The front page says how the agents encrypt only if its visitor may see them all.
func TestFrontPageNeedsAllMembers(t *testing.T) {
	tag := members.Encryption{
		Gossip: tlsutil.Strict, Key: "00112233aabbccdd", RPC: tlsutil.Strict, Hostname: true, PortsKnown: true, PlainDNS: true,
	}
	u, a := pagesOf(t, small())
	a.answers["GET /v1/agent/members"] = fmt.Sprintf(`[{"Name":"c1","Status":1,"Tags":{"dc":"dc1",%q:%q}}]`, members.EncryptionTag, tag)
	wants(t, ask(u, near, "GET", "", nil, nil), "All traffic between agents in dc1 is encrypted", "without encryption: DNS on c1.")
	a.filtered = true
	if page := ask(u, far, "GET", "", nil, nil).Body.String(); strings.Contains(page, "is encrypted") {
		t.Errorf("the page judges by some of the members:\n%s", page)
	}
}

// An agent that has not reported stands on no step, and the page does not say that it has no certificate.
func TestUnknownAgentsOnThePages(t *testing.T) {
	u, a := pagesOf(t, small())
	a.answers["GET /v1/operator/encryption"] = `{"Rows": [
		{"Node": "consul", "Datacenter": "dc1", "Status": "alive", "Source": "none"},
		{"Node": "silent", "Datacenter": "dc1", "Status": "alive", "Source": "tag", "Gossip": "strict", "RPC": "strict"}]}`
	w := ask(u, near, "GET", "encryption", nil, nil)
	wants(t, w, "It is unknown whether all traffic between agents is encrypted.")
	want := []string{"consul unknown unknown unknown", "silent unknown (gossip strict, RPC strict) none none"}
	if got := memberRows(w); !slices.Equal(got, want) {
		t.Errorf("the rows are %q", got)
	}
}

var tableRows, htmlTags = regexp.MustCompile(`(?s)<tr[^>]*><td>.*?</tr>`), regexp.MustCompile(`<[^>]*>`)

// memberRows returns the text of each row of a page.
func memberRows(w *httptest.ResponseRecorder) []string {
	return convert(tableRows.FindAllString(w.Body.String(), -1), func(row string) string {
		return strings.Join(strings.Fields(htmlTags.ReplaceAllString(row, " ")), " ")
	})
}

// reporting returns the row of an agent that has reported its steps.
func reporting(name, gossip, rpc string) wire.EncryptionRow {
	r := wire.EncryptionRow{Node: name, Datacenter: "dc1", Status: "alive", Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{},
		Gossip: gossip, RPC: rpc, PlainPorts: &wire.EncryptionPlainPorts{}, RefusesGossip: gossip == "strict", RefusesRPC: rpc == "strict"}
	if gossip != "plain" {
		r.Key = "00112233"
	}
	if rpc != "plain" {
		r.Certificate, r.CertNotAfter, r.CertIssued, r.VerifyServerHostname = "client", time.Now().Add(72*time.Hour), true, true
	}
	return r
}

func pagesWithStatus(t *testing.T, s wire.EncryptionStatus) *UI {
	s.Verdict = encryption.Judge(s.Rows, time.Now())
	b, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	u, _ := pagesOf(t, map[string]string{"GET /v1/operator/encryption": string(b)})
	return u
}

func TestEncryptionPageSaysEachThingOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // it is 1 January 2000
		type rows = []wire.EncryptionRow
		const key, issued = " 00112233 ", "until 4 Jan 2000 (renews automatically)"
		strict, ending, expired := reporting("a", "strict", "strict"), reporting("b", "strict", "strict"), reporting("c", "strict", "strict")
		ending.CertIssued, ending.CertNotAfter = false, time.Now().Add(20*24*time.Hour)
		expired.CertNotAfter = time.Now().Add(-time.Hour)
		for _, c := range []struct {
			status     wire.EncryptionStatus
			once, rows []string
		}{
			{wire.EncryptionStatus{Rows: rows{reporting("a", "plain", "plain"), reporting("b", "plain", "plain")}},
				[]string{"Not all traffic is encrypted yet", "lictor secure", "encrypt_verify_incoming"}, []string{"a plain none none", "b plain none none"}},
			{wire.EncryptionStatus{Rows: rows{reporting("a", "sending", "sending"), reporting("b", "sending", "ready")},
				Secure: []wire.SecureSummary{{Datacenter: "dc1", Step: "sending", Target: "strict", Taken: 1, Agents: 2}}},
				[]string{"Not all traffic is encrypted yet", "Next step: lictor secure", "on the way to"},
				[]string{"b ready (gossip sending, RPC ready)" + key + issued, "a sending" + key + issued}},
			{wire.EncryptionStatus{Rows: rows{strict, reporting("b", "strict", "strict")}, Secure: []wire.SecureSummary{{Target: "strict", Done: true}}},
				[]string{"is encrypted"}, []string{"a strict" + key + issued, "b strict" + key + issued}},
			{wire.EncryptionStatus{Rows: rows{strict, ending}},
				[]string{"is encrypted", "b: its certificate expires in 20 days"}, []string{"b strict" + key + "until 21 Jan 2000 (20 days left)", "a strict" + key + issued}},
			{wire.EncryptionStatus{Rows: rows{strict, expired}}, nil, []string{"c strict" + key + "expired on 31 Dec 1999", "a strict" + key + issued}},
			{wire.EncryptionStatus{Rows: rows{strict, reporting("b", "plain", "plain")}},
				[]string{"Something is broken", "Broken now"}, []string{"b plain none none", "a strict" + key + issued}},
		} {
			w := ask(pagesWithStatus(t, c.status), near, "GET", "encryption", nil, nil)
			text := htmlTags.ReplaceAllString(w.Body.String(), "")
			for _, want := range c.once {
				if n := strings.Count(text, want); n != 1 {
					t.Errorf("the page says %q %d times:\n%s", want, n, text)
				}
			}
			if again := regexp.MustCompile(`verything is strict|: strict\.|done\.`).FindString(text); again != "" {
				t.Errorf("the page repeats the verdict with %q:\n%s", again, text)
			}
			if got := memberRows(w); !slices.Equal(got, c.rows) {
				t.Errorf("the rows are %q, want %q", got, c.rows)
			}
		}
	})
}

func TestEncryptionPageOfThousands(t *testing.T) {
	var s wire.EncryptionStatus
	for i := range 3000 {
		s.Rows = append(s.Rows, reporting(fmt.Sprintf("node-%04d", i), "strict", "strict"))
	}
	s.Rows[2500] = reporting("slow", "sending", "sending")
	u := pagesWithStatus(t, s)
	for query, want := range map[string]struct {
		rows  int
		first string
	}{"": {perPage, "slow"}, "?page=1": {perPage, "node-0199"}, "?step=sending": {1, "slow"}, "?step=strict&q=node-299": {10, "node-2990"}} {
		w := ask(u, near, "GET", "encryption"+query, nil, nil)
		wants(t, w, ">1 sending<", ">2999 strict<", "<code>lictor secure</code>")
		if rows := memberRows(w); len(rows) != want.rows || !strings.HasPrefix(rows[0], want.first) || w.Body.Len() > 100<<10 {
			t.Errorf("%q: %d bytes and %d rows, want %+v: %.100q", query, w.Body.Len(), len(rows), want, rows)
		}
	}
}

// In a large pool the tags of client agents lag, so the pages show the last reports, and how old they are.
func TestPagesOfALargePool(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	tag := members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Sending, Hostname: true, Role: "client", NotAfter: 20000}
	a.answers["GET /v1/agent/members"] = fmt.Sprintf(`[{"Name":"c1","Status":1,"Tags":{"role":"node",%q:%q}}]`, members.EncryptionTag, tag)
	reports := &encryption.Gathered{}
	u.cfg.Reports = func() *encryption.Gathered { return reports }
	wants(t, ask(u, near, "GET", "", nil, nil), "Querying the agents")
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "gossip unknown, RPC sending", "<dt>Certificate</dt><dd>unknown")

	reports.Asked, reports.Rows = time.Now().Add(-90*time.Minute), []wire.EncryptionRow{{
		Node: "c1", Datacenter: "dc1", Status: "alive", Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{},
		Gossip: "strict", RPC: "strict", VerifyServerHostname: true, CertNotAfter: time.Date(2131, 3, 5, 0, 0, 0, 0, time.UTC),
	}}
	wants(t, ask(u, near, "GET", "", nil, nil), "All traffic between agents in dc1 is encrypted", "The agents reported this 1h3")
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "gossip strict, RPC strict, reported 1h3", "5 Mar 2131")
}

// The form that tests the agents leads to the result, in the same datacenter.
func TestProofLeadsToItsResult(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"PUT /v1/operator/encryption/verify": "{}"})
	w := ask(u, near, "POST", "encryption?dc=dc2", url.Values{}, nil)
	if w.Code != http.StatusSeeOther || w.Header().Get("Location") != "/ui/encryption?dc=dc2#proof" {
		t.Errorf("%d %s", w.Code, w.Header())
	}
}

package ui

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func TestReportDownload(t *testing.T) {
	const verify = "PUT /v1/operator/encryption/verify"
	for from, tests := range map[string]bool{near: true, far: false} {
		u, a := pagesOf(t, map[string]string{
			"GET /v1/operator/encryption": `{"Rows": [{"Node": "n1", "Datacenter": "dc1", "Status": "alive"}]}`,
			verify:                        `{"Node": "n1", "Datacenter": "dc1"}`,
		})
		for format, begin := range map[string]string{"html": "<!doctype html>", "md": "# Encryption report", "json": "{"} {
			w := ask(u, from, "POST", "encryption/report", url.Values{"format": {format}}, nil)
			if !strings.HasPrefix(w.Body.String(), begin) || !strings.HasSuffix(w.Header().Get("Content-Disposition"), "."+format+`"`) {
				t.Errorf("%s: %v\n%s", format, w.Header(), w.Body)
			}
			if slices.Contains(a.asked, verify+" ") != tests || strings.Contains(w.Body.String(), "had not logged in") == tests {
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
	wants(t, w, "It is unknown whether all traffic between agents is encrypted.", "No agent has reported a certificate.")
	steps, unknown, _ := strings.Cut(w.Body.String(), "<h3>unknown</h3>")
	if strings.Contains(steps, "/ui/nodes/") || !strings.Contains(unknown, ">consul</a>") || !strings.Contains(unknown, ">silent</a>") {
		t.Error(w.Body)
	}
}

// In a large pool the tags of client agents lag, so the pages show the last reports, and how old they are.
func TestPagesOfALargePool(t *testing.T) {
	u, a := pagesOf(t, twoDatacenters())
	tag := members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Sending, Hostname: true, Role: "client", NotAfter: 20000}
	a.answers["GET /v1/agent/members"] = fmt.Sprintf(`[{"Name":"c1","Status":1,"Tags":{"role":"node",%q:%q}}]`, members.EncryptionTag, tag)
	reports := &encryption.Gathered{}
	u.cfg.Reports = func() *encryption.Gathered { return reports }
	wants(t, ask(u, near, "GET", "", nil, nil), "The agents are being asked")
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "gossip unknown, RPC sending", "<dt>Certificate</dt><dd>unknown")

	reports.Asked, reports.Rows = time.Now().Add(-90*time.Minute), []wire.EncryptionRow{{
		Node: "c1", Datacenter: "dc1", Status: "alive", Source: wire.EncryptionFromReport, Report: &wire.EncryptionReport{},
		Gossip: "strict", RPC: "strict", VerifyServerHostname: true, CertNotAfter: time.Date(2131, 3, 5, 0, 0, 0, 0, time.UTC),
	}}
	wants(t, ask(u, near, "GET", "", nil, nil), "All traffic between agents in dc1 is encrypted", "The agents reported this 1h3")
	wants(t, ask(u, near, "GET", "nodes/c1", nil, nil), "gossip strict, RPC strict, as it reported 1h3", "5 Mar 2131")
}

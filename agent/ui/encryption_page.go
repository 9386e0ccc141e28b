package ui

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/encryption/proof"
	"lictor/agent/encryption/report"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the Encryption page: the verdict with what to do next, a table of the members, and why traffic is refused. Its forms
// test the ports of all agents, and download a report.

// memberRow is a row of the table. If Node is "", it stands for a datacenter that cannot be reached.
type memberRow struct {
	wire.EncryptionRow
	Step             tlsutil.Posture // the lowest step that the member has just reported; Unknown if it has not answered
	CertificateClass string          // "" if no certificate is known
}

func newMemberRow(r wire.EncryptionRow) *memberRow {
	m := &memberRow{EncryptionRow: encryption.WithoutStaleFields(r)}
	if r.Source == wire.EncryptionFromReport {
		m.Step = encryption.Lowest(&r)
	}
	if !m.CertNotAfter.IsZero() {
		m.CertificateClass = certificateClass(&r, time.Until(m.CertNotAfter))
	}
	return m
}

// steps has the name, the CSS class and the meaning of each encryption step.
var steps = [...]step{
	tlsutil.Unknown: {"unknown", "quiet", "is down, has not responded, or does not run Lictor"},
	tlsutil.Plain:   {"plain", "bad", "sends and accepts plaintext"},
	tlsutil.Ready:   {"ready", "fair", "has keys, but sends plaintext"},
	tlsutil.Sending: {"sending", "fair", "encrypts, but accepts plaintext"},
	tlsutil.Strict:  {"strict", "good", "refuses plaintext from agents"},
}

type step struct{ Name, Class, Meaning string }

// Class and texts implement row, so that members can be searched.
func (m *memberRow) Class() string { return steps[m.Step].Class }
func (m *memberRow) texts() []string {
	return []string{m.Node, m.Datacenter, m.Address, m.Status, m.Key, m.KeyWAN, m.Certificate}
}

func (m *memberRow) StepName() string { return steps[m.Step].Name }

// StepByTraffic returns the step of each kind of traffic, or "" if StepName says it all.
func (m *memberRow) StepByTraffic() string {
	name := m.StepName()
	gossip, rpc := cmp.Or(m.Gossip, "unknown"), cmp.Or(m.RPC, "unknown")
	switch {
	case m.GossipWAN != "" && m.GossipWAN != gossip:
		return "gossip " + gossip + ", WAN " + m.GossipWAN + ", RPC " + rpc
	case gossip != name || rpc != name:
		return "gossip " + gossip + ", RPC " + rpc
	}
	return ""
}

// None returns the text for a member without a key or a certificate.
func (m *memberRow) None() string {
	if m.Source == wire.EncryptionFromReport || m.Source == wire.EncryptionFromTag && !m.TagMayLag {
		return "none"
	}
	return "unknown"
}

// DaysLeft is negative if the certificate has expired.
func (m *memberRow) DaysLeft() int { return encryption.DaysLeft(m.CertNotAfter, time.Now()) }

// byUrgency puts the members first that need an operator: those whose certificate runs out, and then those at the lowest step.
func byUrgency(a, b *memberRow) int {
	return cmp.Or(trueFirst(a.CertificateClass == "bad", b.CertificateClass == "bad"), cmp.Compare(a.Step, b.Step),
		trueFirst(a.CertificateClass == "fair", b.CertificateClass == "fair"), strings.Compare(a.Datacenter, b.Datacenter),
		trueFirst(a.Server, b.Server), strings.Compare(a.Node, b.Node))
}

// stepCount is the number of members at a step.
type stepCount struct {
	step
	Count int
}

// refusal is a reason why traffic fails now, with the agents that it concerns.
type refusal struct {
	Reason string
	Count  uint64
	Agents []pair
}

// pair is an agent and its peer. With is the peer's node name; if the name is unknown, Address is the peer's address.
type pair struct{ Datacenter, Node, With, Address string }

type encryptionPage struct {
	encryption.Conclusion
	encryption.Details
	Command    string // the next command that the operator should run; "" if nothing is left to do
	Members    *listPage[*memberRow]
	Counts     []stepCount // of the steps that have members
	OnlyStep   string      // the name of the step to which the visitor has limited the table; "" for all
	Refusals   []*refusal
	Proof      *proof.Outcome // the result of the last test of the ports; nil if there is none
	Everywhere bool           // the page has agents of other datacenters, too
}

func (u *UI) encryption(v *visit) (any, error) {
	var s struct {
		wire.EncryptionStatus
		Verified *proof.Outcome
	}
	if err := v.get("/v1/operator/encryption", nil, &s); err != nil {
		return nil, err
	}
	p := &encryptionPage{
		Conclusion: encryption.Conclude(&s.EncryptionStatus), Details: encryption.DetailsOf(&s.EncryptionStatus, u.cfg.Program),
		Refusals: refusals(s.Rows), Proof: s.Verified,
	}
	p.listMembers(v, s.Rows)
	p.Everywhere = slices.ContainsFunc(s.Rows, func(r wire.EncryptionRow) bool { return r.Datacenter != v.datacenter() })
	if p.Next != "" {
		p.Command = u.cfg.Program + " " + p.Next
	}
	return p, nil
}

// ageOf says how old reports are. It returns "" if there are none.
func ageOf(reports *encryption.Gathered) string {
	if reports.Asked.IsZero() {
		return ""
	}
	return time.Since(reports.Asked).Round(time.Second).String()
}

// replaceStaleTags corrects p.Agent on the page of a node. p.Agent comes from gossip tags, which may be out of date for a client agent
// in a large pool. If the agent has sent a report and has not failed, the report replaces the tags. Otherwise the fields that may be
// stale are cleared. reports is nil if the tags are reliable.
func (p *nodePage) replaceStaleTags(reports *encryption.Gathered) {
	if reports == nil || p.Agent.Server || p.Agent.Source != wire.EncryptionFromTag {
		return
	}
	p.Agent.TagMayLag = true // assume a large pool, because the visitor may see too few members to tell its size
	p.Agent = new(encryption.WithoutStaleFields(*p.Agent))
	i := slices.IndexFunc(reports.Rows, func(r wire.EncryptionRow) bool { return r.Node == p.Agent.Node && r.ID == p.Agent.ID })
	if i >= 0 && reports.Rows[i].Report != nil && p.Agent.Status != "failed" {
		p.Agent, p.ReportAge = &reports.Rows[i], ageOf(reports)
	}
}

// listMembers counts the members at each step, and selects those that the visitor has asked for.
func (p *encryptionPage) listMembers(v *visit, rows []wire.EncryptionRow) {
	p.OnlyStep = v.r.URL.Query().Get("step")
	var counts [len(steps)]int
	var list []*memberRow
	for i := range rows {
		m := newMemberRow(rows[i])
		counts[m.Step]++
		if p.OnlyStep == "" || p.OnlyStep == m.StepName() {
			list = append(list, m)
		}
	}
	for i, n := range counts {
		if n > 0 {
			p.Counts = append(p.Counts, stepCount{steps[i], n})
		}
	}
	p.Members = newList(v, list, byUrgency)
	p.Members.All = len(rows)
}

// ToStep returns the URL of the Encryption page with only the members at one step.
func (s pageData) ToStep(name string) string {
	return withQuery(s.To("encryption"), url.Values{"step": {name}})
}

// certificateClass returns the CSS class for the remaining time of an agent's certificate. A certificate that renews automatically is
// good until it expires.
func certificateClass(agent *wire.EncryptionRow, remaining time.Duration) string {
	switch t := encryption.Thresholds(agent); {
	case agent.CertIssued && remaining > 0:
		return "good"
	case remaining < time.Duration(t.CriticalDays)*24*time.Hour:
		return "bad"
	case remaining < t.Soon():
		return "fair"
	}
	return "good"
}

// maxRefusals is how many reasons the page shows.
const maxRefusals = 20

// refusals groups the Troubles in the agents' reports, which are failed exchanges with peers, by their reason, the most frequent reason
// first. Each reason names at most ten pairs of agents.
func refusals(rows []wire.EncryptionRow) []*refusal {
	byReason := map[string]*refusal{}
	var list []*refusal
	for i := range rows {
		if rows[i].Report == nil {
			continue
		}
		for _, t := range rows[i].Report.Troubles {
			r := byReason[t.Reason]
			if r == nil {
				r = &refusal{Reason: t.Reason}
				byReason[t.Reason] = r
				list = append(list, r)
			}
			r.Count += t.Count
			agents := pair{Datacenter: rows[i].Datacenter, Node: rows[i].Node, With: t.Node}
			if t.Node == "" {
				agents.Address = t.Peer
			}
			if !slices.Contains(r.Agents, agents) && len(r.Agents) < 10 {
				r.Agents = append(r.Agents, agents)
			}
		}
	}
	slices.SortFunc(list, func(a, b *refusal) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), strings.Compare(a.Reason, b.Reason))
	})
	return list[:min(len(list), maxRefusals)]
}

// actOnEncryption answers the forms of the Encryption page.
func (u *UI) actOnEncryption(v *visit, _ string) (string, error) {
	if v.r.PostForm.Has("format") {
		return "", u.downloadReport(v)
	}
	return u.prove(v)
}

// reportFormats has the formats of the report, by the extension of the file.
var reportFormats = map[string]func(*report.Report) ([]byte, error){"html": (*report.Report).HTML,
	"md": (*report.Report).Markdown, "json": (*report.Report).JSON}

// downloadReport creates the document of "lictor encryption report". If the visitor may not run the tests, the document says so.
func (u *UI) downloadReport(v *visit) error {
	extension := v.r.PostForm.Get("format")
	write := reportFormats[extension]
	if write == nil {
		return failure{http.StatusBadRequest, "The report format must be html, md or json."}
	}
	v.dc = "" // the report covers all datacenters
	var status wire.EncryptionStatus
	if err := v.get("/v1/operator/encryption", nil, &status); err != nil {
		return err
	}
	r := report.Make(report.Source{From: u.cfg.Node + "." + u.cfg.Datacenter, Status: &status,
		Verify: func(dc string) (p *proof.Report, err error) {
			p = &proof.Report{}
			return p, v.call(http.MethodPut, "/v1/operator/encryption/verify", url.Values{"dc": {dc}}, "", p)
		}}, time.Now())
	text, err := write(r)
	v.showOnce = download{name: "encryption-report-" + r.Time.Format(time.DateOnly) + "." + extension, data: text}
	return err
}

// prove tests the ports of all agents, as "lictor encryption verify" does.
func (u *UI) prove(v *visit) (string, error) {
	if err := v.call(http.MethodPut, "/v1/operator/encryption/verify", nil, "", nil); err != nil {
		return "", err
	}
	return u.pageURL("encryption", "", v.dc) + "#proof", nil
}

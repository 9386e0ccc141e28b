package ui

import (
	"cmp"
	"errors"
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

// This file has the page Encryption: how far each agent has come on the way from plaintext to strict encryption, when certificates
// expire, and why traffic is refused. Its forms test the ports of all agents, and download a report.

// stepGroup is one encryption step (plain, ready, sending or strict), with the agents that are at that step.
type stepGroup struct {
	Step, Meaning string
	Agents        []stepAgent
	More          int // the number of agents that are not shown
}

// stepAgent is an agent in the list of its encryption step.
type stepAgent struct{ Name, Datacenter, Title, Class string }

// maxAgentsPerStep is how many agents the page names for each step. Agents that are down come first.
const maxAgentsPerStep = 18

// certificate is a certificate on the time line.
type certificate struct {
	Node, Datacenter string
	Left             time.Duration // until it expires
	Class            string        // the CSS class
}

// At returns the horizontal position of the certificate on the time line, which is 1000 wide and has a margin of 10 at each end.
func (c certificate) At() int {
	perMille := int(1000 * min(max(c.Left, 0), horizon) / horizon)
	return 10 + perMille*98/100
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
	Command      string            // the next command that the operator should run; "" if nothing is left to do
	Words        []encryption.Line // the state of the encryption, in sentences
	StepGroups   []stepGroup
	Certificates []certificate // the next ones to expire
	Issued       int           // the number of certificates that agents renew by themselves
	Refusals     []*refusal
	Proof        *proof.Outcome // the result of the last test of the ports; nil if there is none
	MayProve     bool           // the visitor may start such a test
	Everywhere   bool           // the page has agents of other datacenters, too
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
		Conclusion: encryption.Conclude(&s.EncryptionStatus), Words: encryption.Words(&s.EncryptionStatus, u.cfg.Program),
		Refusals: refusals(s.Rows), Proof: s.Verified, MayProve: v.checkMayWrite() == nil,
	}
	p.StepGroups = groupByStep(s.Rows)
	p.Everywhere = slices.ContainsFunc(s.Rows, func(r wire.EncryptionRow) bool { return r.Datacenter != v.datacenter() })
	p.Certificates, p.Issued = certificates(s.Rows)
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

// groupByStep groups the agents by the step that they have reported. Agents without a report are in an extra entry at the end.
func groupByStep(rows []wire.EncryptionRow) []stepGroup {
	list := []stepGroup{
		tlsutil.Unknown: {Step: "unknown", Meaning: "is down, has not answered, or is another program"},
		tlsutil.Plain:   {Step: tlsutil.Plain.String(), Meaning: "sends and accepts plaintext"},
		tlsutil.Ready:   {Step: tlsutil.Ready.String(), Meaning: "has keys, but sends plaintext"},
		tlsutil.Sending: {Step: tlsutil.Sending.String(), Meaning: "encrypts, but accepts plaintext"},
		tlsutil.Strict:  {Step: tlsutil.Strict.String(), Meaning: "refuses plaintext from agents"},
	}
	for i := range rows {
		r := &rows[i]
		if r.Node == "" {
			continue
		}
		s := stepAgent{Name: r.Node, Datacenter: r.Datacenter,
			Title: "gossip " + cmp.Or(r.Gossip, "unknown") + ", RPC " + cmp.Or(r.RPC, "unknown")}
		if plaintext := encryption.PlaintextSeen(r); plaintext != "" {
			s.Title += "; accepted plaintext: " + plaintext
		}
		step := encryption.Lowest(r)                                          // gossip and RPC may be at different steps
		if r.Source != wire.EncryptionFromReport && step != tlsutil.Unknown { // the step is only from gossip tags
			step = tlsutil.Unknown
			s.Title = "last announced: " + s.Title
		}
		if r.Status != "alive" {
			s.Class = "bad"
			s.Title += "; " + r.Status
		}
		list[step].Agents = append(list[step].Agents, s)
	}
	for i := range list {
		r := &list[i]
		slices.SortStableFunc(r.Agents, func(a, b stepAgent) int { return trueFirst(a.Class != "", b.Class != "") })
		r.Agents, r.More = head(r.Agents, maxAgentsPerStep)
	}
	steps, unknown := list[tlsutil.Plain:], list[tlsutil.Unknown]
	if len(unknown.Agents) > 0 {
		steps = append(steps, unknown)
	}
	return steps
}

// maxCertificates is how many certificates the page shows.
const maxCertificates = 12

// horizon is the end of the time line.
const horizon = 90 * 24 * time.Hour

// certificates returns the certificates that an operator has to renew, the first to expire first. issued is the number of
// agents that renew their certificates automatically.
func certificates(rows []wire.EncryptionRow) (list []certificate, issued int) {
	now := time.Now()
	for i := range rows {
		r := &rows[i]
		switch {
		case r.CertNotAfter.IsZero(), r.TagMayLag:
			continue
		case r.CertIssued:
			issued++
			continue
		}
		remaining := r.CertNotAfter.Sub(now)
		list = append(list, certificate{Node: r.Node, Datacenter: r.Datacenter, Left: remaining, Class: certificateClass(r, remaining)})
	}
	slices.SortFunc(list, func(a, b certificate) int {
		return cmp.Or(cmp.Compare(a.Left, b.Left), strings.Compare(a.Node, b.Node))
	})
	return list[:min(len(list), maxCertificates)], issued
}

// certificateClass returns the CSS class for the remaining time of an agent's certificate.
func certificateClass(agent *wire.EncryptionRow, remaining time.Duration) string {
	switch t := encryption.Thresholds(agent); {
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

// actOnEncryption answers the forms of the page Encryption.
func (u *UI) actOnEncryption(v *visit, subpath string) (string, error) {
	if v.r.PostForm.Has("format") {
		return "", u.downloadReport(v)
	}
	return u.prove(v, subpath)
}

// reportFormats has the formats of the report, by the extension of the file.
var reportFormats = map[string]func(*report.Report) ([]byte, error){"html": (*report.Report).HTML,
	"md": (*report.Report).Markdown, "json": (*report.Report).JSON}

// downloadReport creates the document of "lictor encryption report". If the visitor may not run the tests, the document says so.
func (u *UI) downloadReport(v *visit) error {
	extension := v.r.PostForm.Get("format")
	write := reportFormats[extension]
	if write == nil {
		return failure{http.StatusBadRequest, "The format of the report must be html, md or json."}
	}
	v.dc = "" // the report covers all datacenters
	var status wire.EncryptionStatus
	if err := v.get("/v1/operator/encryption", nil, &status); err != nil {
		return err
	}
	r := report.Make(report.Source{From: u.cfg.Node + "." + u.cfg.Datacenter, Status: &status,
		Verify: func(dc string) (p *proof.Report, err error) {
			if err := v.checkMayWrite(); err != nil {
				return nil, errors.New("the visitor of the web pages had not logged in, and was not on the agent's machine")
			}
			p = &proof.Report{}
			return p, v.call(http.MethodPut, "/v1/operator/encryption/verify", url.Values{"dc": {dc}}, "", p)
		}}, time.Now())
	text, err := write(r)
	v.showOnce = download{name: "encryption-report-" + r.Time.Format(time.DateOnly) + "." + extension, data: text}
	return err
}

// prove tests the ports of all agents, as "lictor encryption verify" does.
func (u *UI) prove(v *visit, _ string) (string, error) {
	if err := v.checkMayWrite(); err != nil {
		return "", err
	}
	if err := v.call(http.MethodPut, "/v1/operator/encryption/verify", nil, "", nil); err != nil {
		return "", err
	}
	return u.pageURL("encryption", "", v.dc) + "#proof", nil
}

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

// rung is a step of the ladder with the agents that stand on it.
type rung struct {
	Step, Meaning string
	Agents        []standing
	More          int // agents that are not shown
}

type standing struct{ Name, Datacenter, Title, Mood string }

// maxOnRung is how many agents of a rung the page names. Those that are down come first.
const maxOnRung = 18

// certificate is a certificate on the time line.
type certificate struct {
	Node, Datacenter string
	Left             time.Duration
	Mood             string
}

// At returns the position in the picture.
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

// pair is an agent with the other side of a connection: an agent, or an address if nobody knows the agent.
type pair struct{ Datacenter, Node, With, Address string }

type encryptionPage struct {
	Mood         string // of Headline
	Headline     string
	Next         string // a command to copy; "" if nothing is left to do
	Words        []encryption.Line
	Rungs        []rung
	Certificates []certificate // the next ones to end
	Issued       int           // certificates that agents renew by themselves
	Refusals     []*refusal
	Proof        *proof.Outcome
	MayProve     bool
	Everywhere   bool // the page has agents of other datacenters, too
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
		Words: encryption.Words(&s.EncryptionStatus, u.cfg.Program), Rungs: rungs(s.Rows), Refusals: refusals(s.Rows),
		Proof: s.Verified, MayProve: v.mayWrite() == nil,
	}
	p.Everywhere = slices.ContainsFunc(s.Rows, func(r wire.EncryptionRow) bool { return r.Datacenter != v.datacenter() })
	p.Certificates, p.Issued = certificates(s.Rows)
	p.Headline, p.Mood = headline(&s.Verdict)
	if !s.Verdict.Strict && len(s.Verdict.Damage) == 0 && s.Verdict.Weakest != "" {
		p.Next = u.cfg.Program + " secure"
	}
	return p, nil
}

// headline says in one sentence how the cluster encrypts.
func headline(v *wire.EncryptionVerdict) (text, mood string) {
	switch {
	case v.Strict:
		return "All traffic is encrypted, and nobody accepts anything else.", "good"
	case len(v.Damage) > 0:
		return "Something is broken: some agents cannot talk to each other.", "bad"
	case v.Weakest == "":
		return "Not every agent has answered.", "fair"
	}
	return "Not all traffic is encrypted yet.", "fair"
}

// rungs puts each agent on the step that it has reached.
func rungs(rows []wire.EncryptionRow) []rung {
	list := []rung{
		{Step: tlsutil.Plain.String(), Meaning: "sends and accepts plaintext"}, {Step: tlsutil.Ready.String(), Meaning: "has keys and a certificate"},
		{Step: tlsutil.Sending.String(), Meaning: "sends only encrypted"}, {Step: tlsutil.Strict.String(), Meaning: "refuses plaintext"},
	}
	for i := range rows {
		r := &rows[i]
		if r.Node == "" {
			continue
		}
		at := min(max(int(encryption.Lowest(r))-int(tlsutil.Plain), 0), len(list)-1)
		s := standing{Name: r.Node, Datacenter: r.Datacenter, Title: "gossip " + cmp.Or(r.Gossip, "unknown") + ", RPC " + cmp.Or(r.RPC, "unknown")}
		if seen := encryption.PlaintextSeen(r); seen != "" {
			s.Title += "; accepted plaintext: " + seen
		}
		if r.Status != "alive" {
			s.Mood = "bad"
			s.Title += "; " + r.Status
		}
		list[at].Agents = append(list[at].Agents, s)
	}
	for i := range list {
		r := &list[i]
		slices.SortStableFunc(r.Agents, func(a, b standing) int { return trueFirst(a.Mood != "", b.Mood != "") })
		r.Agents, r.More = head(r.Agents, maxOnRung)
	}
	return list
}

// maxCertificates is how many certificates the page shows.
const maxCertificates = 12

// horizon is the end of the time line.
const horizon = 90 * 24 * time.Hour

// certificates returns the certificates that an operator has to renew, the next one to end first, and how many agents
// renew theirs by themselves.
func certificates(rows []wire.EncryptionRow) (list []certificate, issued int) {
	now := time.Now()
	for i := range rows {
		r := &rows[i]
		switch {
		case r.CertNotAfter.IsZero():
			continue
		case r.CertIssued:
			issued++
			continue
		}
		left := r.CertNotAfter.Sub(now)
		list = append(list, certificate{Node: r.Node, Datacenter: r.Datacenter, Left: left, Mood: moodOfCertificate(r, left)})
	}
	slices.SortFunc(list, func(a, b certificate) int {
		return cmp.Or(cmp.Compare(a.Left, b.Left), strings.Compare(a.Node, b.Node))
	})
	return list[:min(len(list), maxCertificates)], issued
}

// moodOfCertificate returns the CSS class for the remaining time of an agent's certificate.
func moodOfCertificate(agent *wire.EncryptionRow, left time.Duration) string {
	switch t := encryption.Thresholds(agent); {
	case left < time.Duration(t.CriticalDays)*24*time.Hour:
		return "bad"
	case left < t.Soon():
		return "fair"
	}
	return "good"
}

// maxRefusals is how many reasons the page shows.
const maxRefusals = 20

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
			who := pair{Datacenter: rows[i].Datacenter, Node: rows[i].Node, With: t.Node}
			if t.Node == "" {
				who.Address = t.Peer
			}
			if !slices.Contains(r.Agents, who) && len(r.Agents) < 10 {
				r.Agents = append(r.Agents, who)
			}
		}
	}
	slices.SortFunc(list, func(a, b *refusal) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), strings.Compare(a.Reason, b.Reason))
	})
	return list[:min(len(list), maxRefusals)]
}

// testEncryption answers the forms of the page Encryption.
func (u *UI) testEncryption(v *visit, rest string) (string, error) {
	if rest == "report" {
		return "", u.downloadReport(v)
	}
	return u.prove(v, rest)
}

// reportFormats has the formats of the report, by the extension of the file.
var reportFormats = map[string]func(*report.Report) ([]byte, error){"html": (*report.Report).HTML, "md": (*report.Report).Markdown, "json": (*report.Report).JSON}

// downloadReport makes the document of "lictor encryption report". If the visitor may not run the tests, it says so.
func (u *UI) downloadReport(v *visit) error {
	extension := v.r.PostForm.Get("format")
	write := reportFormats[extension]
	if write == nil {
		return failure{http.StatusBadRequest, "The format of the report must be html, md or json."}
	}
	v.dc = "" // it covers all datacenters
	var status wire.EncryptionStatus
	if err := v.get("/v1/operator/encryption", nil, &status); err != nil {
		return err
	}
	r := report.Make(report.Source{From: u.cfg.Node + "." + u.cfg.Datacenter, Status: &status, Verify: func(dc string) (p *proof.Report, err error) {
		if err := v.mayWrite(); err != nil {
			return nil, errors.New("the visitor of the web page had not logged in, and was not on the agent's machine")
		}
		p = &proof.Report{}
		return p, v.call(http.MethodPut, "/v1/operator/encryption/verify", url.Values{"dc": {dc}}, "", p)
	}}, time.Now())
	text, err := write(r)
	v.once = download{name: "encryption-report-" + r.Time.Format(time.DateOnly) + "." + extension, data: text}
	return err
}

// prove tests the ports of all agents, as "lictor encryption verify" does.
func (u *UI) prove(v *visit, _ string) (string, error) {
	if err := v.mayWrite(); err != nil {
		return "", err
	}
	if err := v.call(http.MethodPut, "/v1/operator/encryption/verify", nil, "", nil); err != nil {
		return "", err
	}
	return u.address("encryption", "", v.dc) + "#proof", nil
}

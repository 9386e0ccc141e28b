package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"lictor/agent/encryption/proof"
	"lictor/internal/text/plural"
)

// This file lays out a Report as a sequence of blocks, section by section. write.go renders the blocks.

// block is a part of the document, in plain text: a heading, a paragraph, a list or a table. Markdown and HTML write the same blocks.
type block struct {
	Level   int // the level of Heading, from 1; 0 if the block is no heading
	Heading string
	Line    *line
	List    []line
	Head    []string // the column titles of the table in Rows
	Rows    [][]string
}

// line is a paragraph or an item of a list. Lead stands out before Text. Mood is its CSS class, if any: see moods.
type line struct{ Lead, Text, Mood string }

// moods has the CSS class of results and protections.
var moods = map[string]string{
	string(Strict): "good", string(Encrypted): "good", string(NotStrict): "bad", string(Plaintext): "bad", string(Partly): "bad",
	string(NotProven): "fair", string(Down): "fair", string(Unknown): "fair", string(PlaintextLocal): "fair",
}

// document collects the blocks of a report.
type document struct {
	*Report
	blocks []block
}

func (d *document) heading(level int, text string) {
	d.blocks = append(d.blocks, block{Level: level, Heading: text})
}
func (d *document) paragraph(l line)  { d.blocks = append(d.blocks, block{Line: &l}) }
func (d *document) text(text string)  { d.paragraph(line{Text: text}) }
func (d *document) list(list ...line) { d.blocks = append(d.blocks, block{List: list}) }
func (d *document) table(rows [][]string, head ...string) {
	d.blocks = append(d.blocks, block{Head: head, Rows: rows})
}

// memberNames names members briefly.
func (d *document) memberNames(members []string) string {
	switch n := len(members); {
	case n == 0:
		return "none"
	case n == len(d.Members) && n > 1:
		return "all " + plural.Count(n, "member")
	case n > maxNamed:
		return plural.Count(n, "member") + " (" + shortList(members) + ")"
	}
	return shortList(members)
}

// findings adds a section with a list, or with emptyText if the list is empty.
func (d *document) findings(title string, findings []Finding, emptyText string) {
	d.heading(2, title)
	var list []line
	for _, f := range findings {
		l := line{Text: f.Text}
		if len(f.Members) > 0 {
			l.Lead = d.memberNames(f.Members) + ":"
		}
		list = append(list, l)
	}
	if len(list) > 0 {
		d.list(list...)
	} else if emptyText != "" {
		d.text(emptyText)
	}
}

func (r *Report) title() string {
	return "Encryption report for " + strings.Join(r.datacenterNames(), ", ") + ", " + date(r.Time)
}

func (r *Report) blocks() []block {
	d := &document{Report: r}
	d.heading(1, r.title())
	if c := r.Changes; c != nil {
		d.findings("Changes since "+moment(c.Since), c.List, "None in results, members, channels, keys and certificates.")
	}
	d.summary()
	if len(r.Findings) > 0 {
		d.findings("What is not strict, or not proven", r.Findings, "")
	}
	if len(r.Warnings) > 0 {
		d.findings("Warnings", r.Warnings, "")
	}
	d.findings("What is in plaintext", r.Plaintext, "Nothing that is known. The next section says what is unknown.")
	d.findings("What was not tested", slices.Concat(r.NotTested, limits), "")
	d.channels()
	d.keys()
	d.tests()
	d.memberCertificates()
	return d.blocks
}

// limits says what no report can show.
var limits = []Finding{
	{Text: "The tests show one moment, from one place in each datacenter. They cannot show who else has a copy of a key."},
	{Text: "Connections that members open, DNS, the local port, and ports that listen only to their own machine are not tested. " +
		"What the report says about them is stated by the members."},
	{Text: "A test records what one connection negotiated. It does not try every version and cipher suite that a port permits."},
	{Text: "Not covered: the traffic of your own programs, health checks, metrics, forwarded DNS queries, " +
		"other connections to third parties, and data on disk, including backups in folders."},
}

func (d *document) summary() {
	d.heading(2, "Summary")
	d.paragraph(line{Lead: "Result: " + string(d.Result) + ".", Mood: moods[string(d.Result)] + " result"})
	var list []line
	for _, s := range d.Summary {
		list = append(list, line{Text: s})
	}
	d.list(list...)
	d.text("Lictor keeps a directory of machines, services and configuration data. Each machine runs an agent, " +
		"which is a member of the cluster, " +
		"and is named here as NAME.DATACENTER. Servers store the data, and client agents ask them (RPC). " +
		"All agents tell each other who is alive (gossip).")
	d.text("A member is strict if it encrypts all " +
		"that it sends to other agents, refuses plaintext from them, verifies the servers that it calls, " +
		"and offers no plain HTTP to other machines. " +
		"DNS and the local port for the command line are never encrypted, and do not count for that.")
	d.list(
		line{Lead: "Made:", Text: moment(d.Time) + ", through the agent " + cmp.Or(d.From, "that was asked, whose name is unknown")},
		line{Lead: "Made by:", Text: d.Program + " (" + d.Module + ")"},
	)
	var rows [][]string
	for _, dc := range d.Datacenters {
		clients := fmt.Sprint(dc.Clients)
		if !dc.Answered {
			clients = "unknown"
		}
		rows = append(rows, []string{dc.Name, orUnknown(dc.ClusterID), fmt.Sprint(dc.Servers), clients, cmp.Or(dc.TestedFrom, "not tested")})
	}
	d.table(rows, "Datacenter", "Cluster ID", "Servers", "Client agents", "Tested from")
}

// fact is a property of a channel, with the name that the report shows for it.
type fact struct{ name, value string }

// facts returns the properties that describe the cryptography, with their names.
func (p Properties) facts() []fact {
	return []fact{
		{"Protocol", p.Protocol}, {"Cipher suite", p.CipherSuite}, {"Key exchange", p.KeyExchange},
		{"What the settings permit", p.Permitted}, {"Proof of identity", p.Authentication},
	}
}

func (d *document) channels() {
	d.heading(2, "Channels")
	var rows [][]string
	for _, c := range d.Channels {
		for _, p := range protections {
			tested := 0
			for _, u := range c.Uses {
				if u.Protection == p && u.Tested != "" {
					tested += len(u.Members)
				}
			}
			if members := c.members(p); len(members) > 0 {
				rows = append(rows, []string{c.Name, string(p), d.memberNames(members), fmt.Sprintf("%d of %d", tested, len(members))})
			}
		}
	}
	d.table(rows, "Channel", "Protection", "Members", "Seen in a test")
	for _, c := range d.Channels {
		d.heading(3, c.Name)
		d.text(c.Purpose)
		for _, u := range c.Uses {
			l := line{Lead: capital(string(u.Protection)) + ":", Text: d.memberNames(u.Members) + ".", Mood: moods[string(u.Protection)]}
			if u.Detail != "" {
				l.Text += " " + c.Name + " " + u.Detail + "."
			}
			d.paragraph(l)
			if u.Protection == Off || u.Protection == Unknown {
				continue
			}
			var list []line
			tested := fact{"Tested", cmp.Or(u.Tested, "no")}
			source := fact{"All this is", u.Stated} // for example, "All this is: stated by the member itself"
			if u.Tested != "" {
				source.name = "The rest is"
			}
			for _, f := range append(u.facts(), tested, source) {
				if f.value != "" {
					list = append(list, line{Lead: f.name + ":", Text: f.value})
				}
			}
			d.list(list...)
		}
	}
}

func (d *document) keys() {
	d.heading(2, "Keys and certificates")
	d.heading(3, "Gossip keys")
	var rows [][]string
	for _, k := range d.Keys {
		cipher := "AES, length unknown"
		if k.Bits > 0 {
			cipher = fmt.Sprintf("AES-%d", k.Bits)
		}
		since := "unknown"
		if !k.Since.IsZero() {
			since = d.dated(k.Since)
		}
		rows = append(rows, []string{
			k.Fingerprint, cipher, strings.Join(k.Pools, ", "), d.memberNames(k.Primary), d.memberNames(k.Accepted), since,
		})
	}
	if len(rows) == 0 {
		d.text("No member reported one.")
	} else {
		d.table(rows, "Fingerprint", "Kind", "Gossip", "Main key of", "Also accepted by", "Held since")
		d.text("A gossip key has no issuer and does not expire. Agents know only when their list of keys last changed, " +
			"so a key can be older than it says here. " +
			"The fingerprint does not reveal the key.")
	}
	d.heading(3, "Certificate authorities (CAs)")
	signed := map[string]int{} // certificates of members, by the key ID of their signer
	for _, c := range d.Certificates {
		if c.Kind == kindMember {
			signed[c.SignerID]++
		}
	}
	for _, c := range d.Certificates {
		if c.Kind != kindMember {
			d.authority(c, signed[c.KeyID])
		}
	}
	if !slices.ContainsFunc(d.Certificates, func(c Certificate) bool { return c.Kind != kindMember }) {
		d.text("No member listed one.")
	}
}

// authority adds the description of a CA. numSigned is the number of members' certificates that its key has signed.
func (d *document) authority(c Certificate, numSigned int) {
	uses := strings.Join(c.Uses, " or ")
	role := "Trusted for " + uses + " by " + d.memberNames(c.Members) + "."
	switch {
	case c.Kind == kindIntermediate:
		role = "An intermediate certificate, shown for " + uses + " by " + d.memberNames(c.Members) + "."
	case len(c.Members) == 0:
		role = "No member lists it as trusted."
	}
	if len(c.SignsIn) > 0 {
		role += " The servers of " + strings.Join(c.SignsIn, ", ") + " sign new certificates with it."
	}
	issuer := c.issuer()
	if c.SignerID == c.KeyID {
		issuer = "itself"
	}
	text := role + " The last section lists " + plural.Count(numSigned, "certificate") + " that its key has signed."
	d.paragraph(line{Lead: c.Subject + ":", Text: text})
	d.list(
		line{Lead: "Fingerprint (SHA-256):", Text: c.Fingerprint},
		line{Lead: "Key:", Text: c.Key + ", key ID " + c.KeyID},
		line{Lead: "Issuer:", Text: issuer + ", with " + c.Signature},
		line{Lead: "Valid:", Text: "from " + d.dated(c.NotBefore) + " until " + d.dated(c.NotAfter)},
	)
}

func (c Certificate) issuer() string {
	if c.SignerID == "" {
		return c.Issuer
	}
	return c.Issuer + " (key ID " + c.SignerID + ")"
}

// memberCertificates comes last, because it is the only part that has a row for each member.
func (d *document) memberCertificates() {
	d.heading(2, "Certificates of members")
	// A kind is a text that describes certificates. Certificates of the same kind share a table under that text. The kinds are kept as
	// findings only because mergeFindings removes duplicates and keeps the order.
	var kinds []Finding
	rows := map[string][][]string{}
	for _, c := range d.Certificates {
		if c.Kind != kindMember {
			continue
		}
		kind := "Issued by " + c.issuer() + ", with " + c.Signature + ". Keys: " + c.Key + ". An operator has to renew them."
		if c.Issued {
			kind = strings.Replace(kind, "An operator has to renew them", "The agents renew them automatically", 1)
		}
		addFinding(&kinds, kind, "")
		source := "stated"
		if c.Seen {
			source = "tested"
		}
		until := d.dated(c.NotAfter)
		if !c.WorksUntil.IsZero() {
			until = d.dated(c.WorksUntil) + ", when its CA expires"
		}
		rows[kind] = append(rows[kind], []string{
			d.memberNames(c.Members), c.Subject, strings.Join(c.Uses, ", "), d.dated(c.NotBefore), until, c.Fingerprint, source,
		})
	}
	if len(kinds) == 0 {
		d.text("No member listed or presented one.")
	}
	for _, kind := range mergeFindings(kinds) {
		d.text(kind.Text)
		d.table(rows[kind.Text], "Member", "Subject", "For", "Valid from", "Until", "Fingerprint (SHA-256)", "Source")
	}
}

// probes says for each probe what is tried, and what a strict member does.
var probes = map[string]struct{ tried, expected string }{
	proof.GossipPlain:    {"gossip in plaintext", "refused"},
	proof.GossipOtherKey: {"gossip with a wrong key", "refused"},
	proof.GossipKey:      {"gossip with the right key", "answered"},
	proof.RPCPlain:       {"RPC in plaintext", "refused"},
	proof.RPCNoCert:      {"RPC over TLS without a certificate", "refused"},
	proof.RPCCert:        {"Verifying its certificate for RPC", "the name of a server"},
	proof.RPCTLS:         {"TLS handshake for RPC", "TLS 1.2 or newer"},
	proof.RPCCall:        {"RPC with a certificate", "answered"},
	proof.HTTP:           {"Plain HTTP", "closed, or on loopback"},
	proof.HTTPS:          {"Verifying its certificate for HTTPS", "verified, from auto_encrypt, or closed"},
	proof.Settings:       {"Asking for its settings, over TLS", "strict"},
}

// tests lists every member. Those with the same results share a table, and the worst come first.
func (d *document) tests() {
	d.heading(2, "Tests and their results for each member")
	d.text("For the tests, an agent connects to the ports of the running members of its datacenter, " +
		"and checks that they refuse and accept the right connections. " +
		"It tries only the address that a member has for gossip: a port that is closed there can be open at another address, " +
		"as listed under Channels. " +
		"Members with the same results are listed together. To repeat the tests, run: lictor encryption verify")
	var groups [][]Member
	for _, m := range d.Members {
		i := slices.IndexFunc(groups, func(g []Member) bool {
			o := g[0]
			return o.Result == m.Result && o.Server == m.Server && o.Program == m.Program && o.Module == m.Module && slices.Equal(o.Tests, m.Tests)
		})
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], m)
	}
	slices.SortStableFunc(groups, func(a, b []Member) int {
		return cmp.Or(slices.Index(results, a[0].Result)-slices.Index(results, b[0].Result), len(a)-len(b))
	})
	for _, g := range groups {
		m, role := g[0], "client agent"
		if m.Server {
			role = "server"
		}
		var names []string
		for _, o := range g {
			names = append(names, o.Name)
		}
		d.heading(3, capital(string(m.Result))+": "+plural.Count(len(g), role))
		d.list(
			line{Lead: "Members:", Text: strings.Join(names, ", ")},
			line{Lead: "Program:", Text: orUnknown(m.Program)}, line{Lead: "Cryptographic module:", Text: orUnknown(m.Module)},
		)
		var rows [][]string
		for _, t := range m.Tests {
			tried := cmp.Or(probes[t.Probe].tried, t.Probe)
			if strings.HasPrefix(tried, "gossip") {
				tried = t.Pool + " " + tried
			}
			outcome := notPassed
			if t.Passed {
				outcome = "passed"
			}
			rows = append(rows, []string{tried, probes[t.Probe].expected, t.Saw, outcome})
		}
		if len(rows) == 0 {
			d.text("Not tested.")
		} else {
			d.table(rows, "Tried", "Expected", "Seen", "Test")
		}
	}
}

const notPassed = "NOT PASSED"

func capital(s string) string {
	_, n := utf8.DecodeRuneInString(s)
	return strings.ToUpper(s[:n]) + s[n:]
}

func date(t time.Time) string   { return t.UTC().Format(time.DateOnly) }
func moment(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }

// dated returns a date, and how far it is from the time of the report.
func (d *document) dated(t time.Time) string {
	distance := t.Sub(d.Time).Abs()
	span := plural.Count(int(distance/day), "day")
	if distance < time.Hour {
		span = plural.Count(int(distance/time.Minute), "minute")
	} else if distance < 2*day {
		span = plural.Count(int(distance/time.Hour), "hour")
	}
	if t.After(d.Time) {
		return date(t) + " (in " + span + ")"
	}
	return date(t) + " (" + span + " ago)"
}

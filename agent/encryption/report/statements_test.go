package report_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lictor/agent/encryption"
	"lictor/agent/encryption/report"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

var postures = []tlsutil.Posture{tlsutil.Plain, tlsutil.Ready, tlsutil.Sending, tlsutil.Strict}

func strictServer(name, dc string) machine {
	return machine{name: name, dc: dc, server: true, presence: answers, gossip: tlsutil.Strict, rpc: tlsutil.Strict}
}

// vary returns each of the machines with each of the values.
func vary[T any](machines []machine, values []T, set func(*machine, T)) (all []machine) {
	for _, m := range machines {
		for _, v := range values {
			set(&m, v)
			all = append(all, m)
		}
	}
	return all
}

// withPostures returns the machines with each posture for gossip and each for RPC.
func withPostures(machines ...machine) []machine {
	machines = vary(machines, postures, func(m *machine, p tlsutil.Posture) { m.gossip = p })
	return vary(machines, postures, func(m *machine, p tlsutil.Posture) { m.rpc = p })
}

// withPrograms returns the machines with each program, and with each way to answer or not.
func withPrograms(machines ...machine) []machine {
	machines = vary(machines, []bool{false, true}, func(m *machine, consul bool) { m.consul = consul })
	return vary(machines, []presence{answers, silent, down}, func(m *machine, p presence) { m.presence = p })
}

// pairs returns a cluster for each pair of machines.
func pairs(first, second []machine) (all []model) {
	for _, a := range first {
		for _, b := range second {
			all = append(all, newModel(a, b))
		}
	}
	return all
}

// mixes returns the clusters of the table, by what varies in them.
func mixes() map[string][]model {
	s1, s2, far, c1 := strictServer("s1", "dc1"), strictServer("s2", "dc1"), strictServer("s2", "dc2"), strictServer("c1", "dc1")
	c1.server = false
	places, both := []exposure{off, loopback, network}, []bool{false, true}

	listeners := vary(withPrograms(c1), places, func(m *machine, at exposure) { m.http = at })
	listeners = vary(listeners, places, func(m *machine, at exposure) { m.https = at })
	listeners = vary(listeners, places, func(m *machine, at exposure) { m.dns = at })
	listeners = vary(listeners, places, func(m *machine, at exposure) { m.local = at })

	setWAN := func(m *machine, p tlsutil.Posture) { m.wan = p }
	early, anyName := s2, s2
	early.rpc, early.refusesEarly, anyName.anyHostname = tlsutil.Ready, true, true

	withAreas := func(m machine, peer string) []machine {
		list := vary([]machine{m}, postures[1:], func(m *machine, p tlsutil.Posture) { m.rpc = p })
		return vary(list, both, func(m *machine, useTLS bool) {
			m.area = &wire.EncryptionArea{Datacenter: peer, TLS: useTLS || m.rpc >= tlsutil.Sending}
		})
	}
	return map[string][]model{
		"a client":             pairs(withPostures(s1), withPrograms(withPostures(c1)...)),
		"a server":             pairs(withPostures(s1), withPrograms(withPostures(s2)...)),
		"another datacenter":   pairs(withPostures(s1), withPrograms(withPostures(far)...)),
		"WAN gossip":           pairs(vary([]machine{s1}, postures, setWAN), withPrograms(vary([]machine{s2, far}, postures, setWAN)...)),
		"unusual TLS settings": pairs(withPostures(s1), withPrograms(early, anyName)),
		"listeners":            pairs([]machine{s1}, listeners),
		"areas":                pairs(withAreas(s1, "dc2"), withAreas(far, "dc1")),
	}
}

// For each mix of postures, programs and listeners, each statement about encryption is true of the model.
func TestStatementsAreTrue(t *testing.T) {
	for name, clusters := range mixes() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			failed := map[string]bool{}
			for _, c := range clusters {
				a := audit{cluster: c, said: c.ask(t)}
				a.channels()
				a.results()
				a.ladders()
				a.conclusions()
				a.openPorts()
				for _, fault := range a.faults {
					if !failed[fault] { // one cluster is enough to show a fault
						failed[fault] = true
						t.Errorf("%s\n%s\n%s", fault, c, a.said.words)
					}
				}
			}
			t.Logf("%d clusters", len(clusters))
		})
	}
}

// audit compares the statements about a cluster with the model.
type audit struct {
	cluster model
	said    *statements
	faults  []string
}

// forbid notes a fault if a statement is made that is not justified.
func (a *audit) forbid(made, justified bool, format string, args ...any) {
	if made && !justified {
		a.faults = append(a.faults, fmt.Sprintf(format, args...))
	}
}

func all(c model, is func(*machine) bool) bool {
	return !slices.ContainsFunc(c, func(m *machine) bool { return !is(m) })
}

func (c model) only(is func(*machine) bool) model {
	return slices.DeleteFunc(slices.Clone(c), func(m *machine) bool { return !is(m) })
}

func isLive(m *machine) bool { return m.presence != down }

// strictBetweenAgents returns whether the agent is strict, except for its HTTP API.
func strictBetweenAgents(m *machine) bool {
	return m.encrypts() && m.refusesPlaintext() && m.verifiesHostname()
}

func isStrict(m *machine) bool { return strictBetweenAgents(m) && m.http != network }

// truth is what an agent does with one channel, and whether the product can know it.
type truth struct {
	channel           string
	readable, accepts bool // its packets can be read on the network; it accepts plaintext
	known             bool
}

func (c model) truths(m *machine) []truth {
	tester := c.tester(m.dc)
	// A ping with the key shows how an agent sends its gossip. Nothing shows how it calls the servers.
	pingedLAN := tester != nil && tester.gossip > tlsutil.Plain && isLive(m)
	pingedWAN := isLive(m) && slices.ContainsFunc(c, func(o *machine) bool { return o == c.tester(o.dc) && o.wan > tlsutil.Plain })
	acceptsRPC := m.server && !m.refusesPlainRPC()
	list := []truth{
		{"LAN gossip", m.gossip < tlsutil.Sending, m.gossip < tlsutil.Strict, m.reports() || pingedLAN},
		{"RPC", c.plainRPC(m), acceptsRPC, m.reports()},
	}
	if m.server {
		list = append(list, truth{"WAN gossip", m.wan < tlsutil.Sending, m.wan < tlsutil.Strict, m.reports() || pingedWAN})
	}
	if m.area != nil {
		peersEncrypt := all(c, func(o *machine) bool { return o.area.TLS })
		answersPlain := acceptsRPC && !peersEncrypt
		list = append(list, truth{"Area gossip", !m.area.TLS || answersPlain, acceptsRPC, m.reports()})
	}
	return list
}

// channels checks what the report says about each channel between agents.
func (a *audit) channels() {
	allReport := all(a.cluster, (*machine).reports)
	for _, m := range a.cluster {
		for _, is := range a.cluster.truths(m) {
			p := a.said.protection(is.channel, m)
			encrypted := p == report.Encrypted || p == report.Partly
			a.forbid(p == "", false, "the report has no %s of %s", is.channel, m.name)
			a.forbid(encrypted, !is.readable, "%s of %s is called %s, and can be read", is.channel, m.name, p)
			a.forbid(encrypted, is.known, "%s of %s is called %s, and is unknown", is.channel, m.name, p)
			a.forbid(p == report.Encrypted, !is.accepts, "%s of %s is called encrypted, and accepts plaintext", is.channel, m.name)
			a.forbid(p == report.Partly, is.accepts, "%s of %s is said to accept plaintext, and does not", is.channel, m.name)
			if allReport {
				a.forbid(!encrypted, is.readable, "%s of %s is called %s, and is known to be encrypted", is.channel, m.name, p)
				a.forbid(is.readable, p == report.Plaintext, "%s of %s is called %s, and is known to be plaintext", is.channel, m.name, p)
			}
		}
	}
}

// results checks the fields on which exit statuses depend.
func (a *audit) results() {
	c, said := a.cluster, a.said
	live := c.only(isLive)
	provable := all(c, (*machine).reports) && all(c, isStrict)
	a.forbid(said.status.Verdict.Strict, all(c, isStrict) && all(live, (*machine).reports), "the status is strict")
	a.forbid(said.proof.Strict, all(live, isStrict) && all(live, (*machine).reports), "the proof is strict")
	a.forbid(said.report.Result == report.Strict, provable, "the report is strict")
	agree := said.status.Verdict.Strict && said.proof.Strict && said.report.Result == report.Strict
	a.forbid(provable, agree, "a strict cluster is not called strict")
	a.forbid(said.report.Result == report.NotStrict, !all(c, isStrict), "the report is not strict")

	a.forbid(strings.Contains(said.words, "Everything is strict"), said.status.Verdict.Strict, "the words differ from the verdict")
	broken := len(said.status.Verdict.Damage) > 0
	a.forbid(strings.Contains(said.words, "Not everything is strict"), broken || !all(c, isStrict), "the status denies what is unknown")
	a.forbid(said.status.Verdict.Strict, strings.Contains(said.words, "between agents"), "the status does not say what it covers")
	a.forbid(said.proof.Strict, strings.Contains(said.proof.Verdict[0], "between agents"), "the proof does not say what it covers")
	if !all(c, isLive) {
		a.forbid(said.status.Verdict.Strict, strings.Contains(said.words, "is down"), "the status does not name the agent that is down")
		a.forbid(strings.Contains(said.words, "Everything is strict."), false, "the status includes an agent that is down")
	}
}

// ladders checks the sentences of the status about one kind of traffic.
func (a *audit) ladders() {
	for name, posture := range map[string]func(*machine) tlsutil.Posture{
		"Gossip LAN dc1": func(m *machine) tlsutil.Posture { return m.gossip },
		"Gossip WAN":     func(m *machine) tlsutil.Posture { return m.wan },
		"RPC":            func(m *machine) tlsutil.Posture { return m.rpc },
	} {
		covered := a.cluster.only(func(m *machine) bool {
			return map[string]bool{"Gossip LAN dc1": m.dc == "dc1", "Gossip WAN": m.server, "RPC": true}[name]
		})
		strict := all(covered, func(m *machine) bool {
			onlyCalls := name == "RPC" && !m.server && m.rpc == tlsutil.Sending
			return posture(m) == tlsutil.Strict || onlyCalls
		})
		plain := all(covered, func(m *machine) bool { return posture(m) == tlsutil.Plain })
		known := all(covered, (*machine).reports)
		a.forbid(strings.Contains(a.said.words, name+": strict."), strict && known, "%s is called strict", name)
		a.forbid(strings.Contains(a.said.words, name+": all agents are plain."), plain && known, "%s is called plain", name)
	}
	for _, m := range a.cluster {
		for _, row := range a.said.status.Rows {
			if row.Node == m.name {
				a.forbid(encryption.Lowest(&row) == tlsutil.Strict, m.encrypts() && m.refusesPlaintext(), "%s is shown as strict", m.name)
			}
		}
	}
}

// conclusions checks the headlines of the two pages. The front page covers one datacenter, and believes the gossip tags.
func (a *audit) conclusions() {
	check := func(page string, said encryption.Conclusion, c model, known func(*machine) bool) {
		live := c.only(isLive)
		has := func(text string) bool { return strings.Contains(said.Headline, text) }
		encrypted := strings.HasPrefix(said.Headline, "All traffic between")
		a.forbid(encrypted, all(live, known) && all(c, (*machine).encrypts), "%s says: %s", page, said.Headline)
		a.forbid(encrypted, has("between agents") && has(" in dc1"), "%s does not say what it covers: %s", page, said.Headline)
		a.forbid(encrypted && !has("that are alive"), all(c, isLive), "%s includes an agent that is down: %s", page, said.Headline)
		a.forbid(has("refuse plaintext"), all(c, (*machine).refusesPlaintext), "%s says: %s", page, said.Headline)
		a.forbid(has("accept plaintext"), !all(c, (*machine).refusesPlaintext), "%s says: %s", page, said.Headline)
		a.forbid(has("Not all traffic"), !all(c, (*machine).encrypts), "%s denies what is unknown", page)
		a.forbid(said.Mood == encryption.Good, all(c, isStrict), "%s is content", page)
		a.forbid(all(c, (*machine).reports) && all(c, isStrict), said.Mood == encryption.Good, "%s is not content", page)
	}
	check("the page", a.said.page, a.cluster, (*machine).reports)
	if all(a.cluster, func(m *machine) bool { return m.wan == m.gossip }) { // an agent has one set of settings for both pools
		home := a.cluster.only(func(m *machine) bool { return m.dc == "dc1" })
		check("the front page", a.said.frontPage, home, func(m *machine) bool { return !m.consul })
	}
}

// openPorts checks that each statement names the ports that take plaintext from the network, and no others.
func (a *audit) openPorts() {
	m := a.cluster[1]
	for channel, at := range map[string]exposure{"HTTP": m.http, "DNS": m.dns, "Local port": m.local} {
		p, open := a.said.protection(channel, m), at == network
		a.forbid(p == report.Plaintext, open, "%s is called open", channel)
		a.forbid(open, p == report.Plaintext || p == report.Unknown, "%s is open, and is called %q", channel, p)
		a.forbid(open && !m.consul, p == report.Plaintext, "%s is announced as open, and is called %q", channel, p)

		name := strings.Replace(channel, "Local", "the local", 1) + " on " + m.name
		texts := map[string]string{"the status": a.said.words}
		texts["the page"] = strings.Join(a.said.page.Limits, " ")
		texts["the front page"] = strings.Join(a.said.frontPage.Limits, " ")
		if m.reports() {
			texts["the proof"] = strings.Join(a.said.proof.Verdict, " ")
		}
		for where, text := range texts {
			a.forbid(strings.Contains(text, name), open, "%s says that %s is open", where, channel)
			a.forbid(open && !m.consul, strings.Contains(text, name), "%s does not say that %s is open", where, channel)
		}
	}
	a.forbid(a.said.protection("HTTPS", m) == report.Encrypted, m.https != off, "HTTPS is called encrypted, and is off")
	a.forbid(m.consul, a.said.protection("gRPC", m) == report.Unknown, "the report does not say that gRPC of Consul is unknown")
	if m.http == network && m.reports() {
		for where, text := range map[string]string{"the status": a.said.words, "the proof": strings.Join(a.said.proof.Verdict, " ")} {
			a.forbid(true, strings.Contains(text, "-api=only-https"), "%s does not say how to close HTTP", where)
		}
	}
}

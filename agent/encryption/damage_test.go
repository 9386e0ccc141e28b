package encryption_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// An agent was left out when the cluster began to encrypt. The verdict says how it comes back, and does not
// advise to weaken the others.
func TestLeftOutBySecure(t *testing.T) {
	rows := []wire.EncryptionRow{row("s1", "strict", "strict"), row("c2", "strict", "strict"), row("c3", "plain", "plain", failed)}
	if v := encryption.Judge(rows, now); len(v.Damage) < 2 {
		t.Fatalf("%+v", v.Damage)
	}
	v := encryption.JudgeSecured(rows, []wire.SecureSummary{{Datacenter: "dc1", Step: "strict", Target: "strict", Done: true}}, now)
	if len(v.Damage) != 1 || !strings.Contains(v.Damage[0].Why, "start it with a join token (on a server: lictor join-token create)") || strings.Contains(v.Damage[0].Why, "verify_incoming") {
		t.Errorf("%+v", v.Damage)
	}
}

func issued(r *wire.EncryptionRow) { r.CertIssued = r.Certificate != "" }

// A client has one fault, and both ends of each connection report it. The verdict has it once, with the advice for this cluster.
func TestOneCauseIsReportedOnce(t *testing.T) {
	const otherCA = "ca00000000000009"
	for _, isManaged := range []bool{false, true} {
		for name, fault := range map[string]struct {
			client  wire.EncryptionRow
			traffic string
		}{
			"no key":         {row("c9", "plain", "strict"), "gossip"},
			"plaintext":      {row("c9", "ready", "strict"), "gossip"},
			"another key":    {row("c9", "ready", "strict", key(keyB)), "gossip"},
			"no certificate": {row("c9", "strict", "plain"), "rpc"},
			"another CA":     {row("c9", "strict", "strict", signed(otherCA, otherCA)), "rpc"},
			"unexplained":    {row("c9", "strict", "strict"), "rpc"},
		} {
			all := rows{fault.client}
			for _, n := range []string{"1", "2", "3"} {
				s := row("s"+n, "strict", "strict")
				s.CertIssued = isManaged
				reported := wire.EncryptionTrouble{Traffic: fault.traffic, Peer: "10.0.0.9", Last: &wire.EncryptionSeen{}}
				s.Report.Troubles = []wire.EncryptionTrouble{reported}
				reported.Peer, reported.Apart = "10.0.0."+n, true
				fault.client.Report.Troubles = append(fault.client.Report.Troubles, reported)
				all = append(all, s)
			}
			v := encryption.Judge(all, now)
			if len(v.Damage) != 1 || v.Damage[0].Node != "c9" || len(v.Warnings) != 0 {
				t.Fatalf("%s: %q, %q", name, say(v.Damage), say(v.Warnings))
			}
			text := fmt.Sprint(encryption.Words(&wire.EncryptionStatus{Rows: all, Verdict: v}, "lictor"))
			if isManaged && strings.Contains(text, "The next step") {
				t.Errorf("%s: a second piece of advice: %s", name, text)
			}
			why, wantsToken := v.Damage[0].Why, isManaged && name != "unexplained"
			if strings.Contains(why, "join token") != wantsToken || strings.Contains(why, "false") || strings.Contains(why, " or ") {
				t.Errorf("%s, managed %t: %s", name, isManaged, why)
			}
		}
	}
}

func apartFrom(peer string) func(*wire.EncryptionRow) {
	return func(r *wire.EncryptionRow) {
		r.Report.Troubles = []wire.EncryptionTrouble{{Traffic: "gossip", Peer: peer, Apart: true, Last: &wire.EncryptionSeen{}}}
	}
}

// The verdict names the agents that need a repair, and its advice weakens nobody.
func TestWhoIsBroken(t *testing.T) {
	strict := func(name string, more ...func(*wire.EncryptionRow)) wire.EncryptionRow {
		return row(name, "strict", "strict", more...)
	}
	odd, apart := signed(otherCA, otherCA), apartFrom("10.0.0.1")
	for name, c := range map[string]struct {
		rows rows
		want string
	}{
		"a server with another CA":    {rows{strict("s1"), strict("s2"), strict("s3", odd), strict("c4")}, "s3"},
		"and a client with that CA":   {rows{strict("s1"), strict("s2"), strict("s3", odd), strict("c4", odd)}, "c4, s3"},
		"a client breaks the tie":     {rows{strict("s1"), strict("s2", odd), strict("c4")}, "s2"},
		"a tie":                       {rows{strict("s1"), strict("s2", odd)}, "s1, s2"},
		"two are cut off from a peer": {rows{strict("s1"), strict("c2", apart), strict("c3", apart)}, "c2, c3"},
		"all have lost a peer":        {rows{strict("c1", failed), strict("s2", apart), strict("s3", apart)}, "s2"},
		"a lone client is refused":    {rows{row("c2", "plain", "plain", apart)}, "c2"},
	} {
		v := encryption.Judge(c.rows, now)
		text := fmt.Sprint(encryption.Words(&wire.EncryptionStatus{Rows: c.rows, Verdict: v}, "lictor"))
		if encryption.FindingNames(v.Damage) != c.want || regexp.MustCompile(`false|add it to|s3 does not trust`).MatchString(text) {
			t.Errorf("%s: %s", name, text)
		}
	}
}

// Servers trust the CA of auto_config for client agents, and for nobody else.
func TestCAForClientsOnly(t *testing.T) {
	const clientCA = "ca00000000000009"
	server := row("s1", "strict", "strict", func(r *wire.EncryptionRow) { r.Report.ClientCAs = []string{clientCA} })
	for name, isStrict := range map[string]bool{"c2": true, "s2": false} {
		if v := encryption.Judge(rows{server, row(name, "strict", "strict", issued, signed(clientCA, ca, clientCA))}, now); v.Strict != isStrict {
			t.Errorf("%s: %+v", name, v)
		}
	}
}

func TestPlainClusterIsToldOfSecureFirst(t *testing.T) {
	s := &wire.EncryptionStatus{Rows: rows{row("s1", "plain", "plain"), row("c2", "plain", "plain")}}
	s.Verdict = encryption.Judge(s.Rows, now)
	if first := encryption.Words(s, "lictor")[0].Spans[0].Text; !strings.HasSuffix(first, "lictor secure") {
		t.Error(first)
	}
}

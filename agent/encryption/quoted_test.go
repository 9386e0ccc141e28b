package encryption

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// People copy the commands in these texts into a shell, and agents choose their names themselves.
func TestNamesInCommandsAreQuoted(t *testing.T) {
	t.Parallel()
	const name = "$(id)"
	var texts []string
	// An agent that was left out when the cluster began to encrypt.
	strict, plain := rowAtSteps("s1", true, "strict", "strict"), rowAtSteps(name, false, "plain", "plain")
	strict.Certificate, plain.Status = "server", "failed"
	for _, f := range JudgeSecured([]wire.EncryptionRow{strict, plain}, []wire.SecureSummary{{Datacenter: "dc1", Step: "strict", Target: "strict", Done: true}}, time.Unix(1000, 0)).Damage {
		texts = append(texts, f.Why)
	}
	// What is in the way of a plan.
	for _, o := range NewReadiness([]wire.EncryptionRow{rowAtSteps("s1", true, "plain", "plain"), plain}, nil, time.Unix(1000, 0)).Obstacles {
		texts = append(texts, o.Fix)
	}
	for _, status := range []serf.MemberStatus{serf.StatusAlive, serf.StatusFailed, serf.StatusLeft} {
		managed, other := members.Member{Member: serf.Member{Name: name, Status: status}}, unmanaged(status, true)
		managed.Encryption.Gossip, managed.Encryption.RPC, other.Name = tlsutil.Ready, tlsutil.Ready, name
		for _, m := range []members.Member{managed, other} {
			_, why := JudgeStep(&wire.SecurePlan{Step: wire.SecureSending, Target: wire.SecureStrict}, StepFacts{Member: m})
			texts = append(texts, why)
		}
	}
	// A network area without TLS.
	area := rowAtSteps("s1", true, "ready", "ready")
	area.Datacenter, area.Report.Areas = name, []wire.EncryptionArea{{Datacenter: name}}
	for _, l := range Words(&wire.EncryptionStatus{Rows: []wire.EncryptionRow{area}}, "lictor") {
		text := ""
		for _, s := range l.Spans {
			text += s.Text
		}
		if _, command, ok := strings.Cut(text, "To encrypt it: "); ok {
			texts = append(texts, command)
		}
	}
	if len(texts) != 9 {
		t.Errorf("%d texts, want 9: %q", len(texts), texts)
	}
	for _, text := range texts {
		if !strings.Contains(text, "'"+name+"'") || strings.Contains(strings.ReplaceAll(text, "'"+name+"'", ""), name) {
			t.Error(text)
		}
	}
}

package encryption

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file decides when a cluster may take the next step of lictor secure. The leader collects the facts, and calls these
// functions. The steps are plain, servers (only the servers are ready), ready, sending and strict. The plan (wire.SecurePlan) has the
// datacenter's current step and its target. Lowering means that the operator has chosen a lower target than before.

// StepFacts is what the leader knows of a member of its datacenter.
type StepFacts struct {
	Member members.Member
	// Confirmed is the member's last confirmation of a step, or nil.
	Confirmed *wire.SecureConfirmation
	// Gossip is the ProbedPosture of an agent that does not follow the plan, such as an agent of Consul.
	Gossip tlsutil.Posture
	// FollowsLater is true if a member that is down has a certificate from the cluster or will get one, whatever its tag says.
	FollowsLater bool
}

// JudgeStep reports whether a member has taken the step of the plan, or need not take it. why is the reason if the member keeps the
// cluster from taking the next step, and "" otherwise.
func JudgeStep(plan *wire.SecurePlan, f StepFacts) (took bool, why string) {
	m, nextStep := &f.Member, plan.Step.Towards(plan.Target)
	name := shell.Argument(m.Name)
	leaveOut := "or leave it out (-except=" + shell.Word(m.Name) + ")"
	followsLater := f.FollowsLater || m.Encryption.Issued
	switch c := f.Confirmed; {
	case m.Status != serf.StatusAlive && followsLater && !plan.Lowering:
		return true, "" // when the member is back, it uses its certificate to ask for the steps that it has missed
	case m.Status == serf.StatusFailed:
		return false, "it is down: start it, remove it (lictor force-leave -prune " + name + "), " + leaveOut
	case !m.Encryption.Known():
		return judgeUnmanaged(plan, nextStep, f)
	case m.Status == serf.StatusLeft:
		return false, "it left during the encryption change, and would not be able to rejoin: start it, " +
			"remove it (lictor force-leave -prune " + name + "), " + leaveOut
	case plan.Step == wire.SecurePlain && !plan.Lowering:
		return true, "" // there is nothing to do yet
	case c == nil, c.Index < plan.ModifyIndex && c.Step == plan.Step && c.Error == "":
		// There is no confirmation, or only one for an older version of the plan.
		return false, "it has not responded yet. If this persists, it may be unable to reach port 8300 on the servers; see its log, " + leaveOut
	case c.Error != "":
		return false, c.Error
	case c.Step != plan.Step:
		return false, "it has not taken the step yet"
	case nextStep != plan.Step && len(c.Ahead) > 0: // Ahead has the problems that the member foresees for the next step
		return true, "the next step would fail: " + strings.Join(c.Ahead, "; ")
	}
	return true, ""
}

// judgeUnmanaged is JudgeStep for an agent that does not follow the plan: an agent of Consul, or another program.
func judgeUnmanaged(plan *wire.SecurePlan, nextStep wire.SecureStep, f StepFacts) (took bool, why string) {
	m := &f.Member
	const unmanaged = "it runs another program or an older version, which the cluster cannot reconfigure. "
	const keyAndTLS = "ca_file, cert_file and key_file, with verify_outgoing = true"
	leaveOut := "leave it out by name (-except=" + shell.Word(m.Name) + ")"
	switch needed := max(plan.Step, nextStep); {
	case needed < wire.SecureSending:
		return true, "" // up to the step ready, all agents send and accept plaintext
	case m.Status != serf.StatusAlive:
		return false, unmanaged + "It is down: start it, or " + leaveOut
	case m.Role == members.RoleServer:
		return false, unmanaged + "Other servers would not talk to it: replace it, or " + leaveOut
	case f.Gossip < tlsutil.Ready:
		return false, unmanaged + "It does not have the gossip key. " +
			"Set encrypt in its configuration to the key that lictor keyring -list -show-keys shows, " +
			"with encrypt_verify_incoming = false and encrypt_verify_outgoing = false, and restart it"
	case needed == wire.SecureSending:
		return true, ""
	case f.Gossip < tlsutil.Sending:
		return false, unmanaged + "It still sends plaintext gossip. Set encrypt_verify_outgoing = true in its configuration, " +
			"and " + keyAndTLS + "; restart it, and then " + leaveOut
	}
	return false, unmanaged + "Its gossip is encrypted, but there is no way to tell from outside whether its RPC is. " +
		"Make sure that it has " + keyAndTLS + ", and then " + leaveOut
}

// ProbedPosture returns how far an agent encrypts its gossip. It judges by the answers to pings. An agent that answers an encrypted
// ping in plaintext is ready, and one that does not answer that ping counts as plain. An agent that answers it encrypted is sending if
// it also answers plaintext pings, and otherwise strict.
func ProbedPosture(r gossip.ProbeResult) tlsutil.Posture {
	pings := []gossip.Pings{r.UDP, r.TCP}
	keyedPingWas := func(outcomes ...gossip.Outcome) bool {
		return slices.ContainsFunc(pings, func(p gossip.Pings) bool { return slices.Contains(outcomes, p.Key) })
	}
	switch {
	case keyedPingWas(gossip.AnsweredPlain):
		return tlsutil.Ready
	case !keyedPingWas(gossip.AnsweredEncrypted):
		return tlsutil.Plain
	case slices.ContainsFunc(pings, func(p gossip.Pings) bool { return p.Plain.Answered() }):
		return tlsutil.Sending
	}
	return tlsutil.Strict
}

// postureRanks maps each step to the highest posture that agents of a datacenter have at that step, as a number. Two agents can talk to
// each other if their postures differ by one at most.
var postureRanks = map[wire.SecureStep]int{
	wire.SecurePlain: 0, wire.SecureServers: 1, wire.SecureReady: 1, wire.SecureSending: 2, wire.SecureStrict: 3,
}

// JudgeDatacenter says why the local datacenter has to wait for the datacenter dc before its next step: the step would cut dc off,
// or dc has to provide its CA or the gossip key first. It returns "" if there is no reason to wait. sharesGossip means that both
// datacenters use the same gossip keys. dc.Lowest and dc.Highest are the range of steps among the agents of dc.
func JudgeDatacenter(plan *wire.SecurePlan, dc *wire.SecureDatacenter, sharesGossip bool) string {
	nextStep := plan.Step.Towards(plan.Target)
	switch {
	case nextStep == plan.Step:
		return ""
	case postureRanks[nextStep]-postureRanks[dc.Lowest] > 1: // this datacenter would get too far ahead
		return fmt.Sprintf("it is still %s", dc.Lowest)
	case nextStep < plan.Step && postureRanks[dc.Highest]-postureRanks[nextStep] > 1: // this datacenter would go too far down
		return fmt.Sprintf("it is still %s: run the same command there", dc.Highest)
	case nextStep >= wire.SecureSending && dc.CAs == "":
		return "its CA is not known yet"
	case nextStep == wire.SecureServers && dc.Name == plan.Origin && dc.Lowest < wire.SecureServers && sharesGossip:
		return "it has to create the gossip key first"
	}
	return ""
}

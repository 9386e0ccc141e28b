package histories

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// This file ends a history that has run into a known fault of the product.

// Two servers crash before the second has fetched the CA's key, and stay off until their certificates have expired.
func TestExpiredServerWithoutTheCAKeyComesBack(t *testing.T) {
	expect.KnownFault(t, "expired-server-without-ca-key")
	harness.Long(t)
	t.Parallel()
	h := newHistory(t, 1, harness.WrongClocks(t))
	h.createWithAuthority(2)
	h.awaitHonestMembers()
	for _, s := range h.servers() {
		h.stop(s, syscall.SIGKILL)
	}
	harness.Must(t, os.RemoveAll(caKeyFile(h.servers()[1])))
	h.ahead = 40 * day
	h.startAbsent()
}

func caKeyFile(server *machine) string {
	return filepath.Join(server.DataDir(), "authority", "ca-key.pem")
}

var privateKey = regexp.MustCompile(`(?s)PRIVATE KEY-----.*`)

// caKeyOf returns the private key of the CA on a server's disk, or nil.
func caKeyOf(server *machine) []byte {
	file, _ := os.ReadFile(caKeyFile(server))
	return privateKey.Find(file)
}

// endIfQuorumLacksCAKey ends the history if the servers that have started are no majority, and have refused to renew the expired
// certificates of all others, which lack the CA's key. After a crash, a server applies its log only when it has a leader.
func (h *history) endIfQuorumLacksCAKey() {
	if h.ahead == 0 {
		return
	}
	hasStarted := func(s *machine) bool { return strings.Contains(s.Log().Since(s.launchMark), "Lictor agent running!") }
	started := filter(h.presentServers(), hasStarted)
	waiting := filter(h.presentServers(), func(s *machine) bool { return !slices.Contains(started, s) })
	if len(started) == 0 || len(waiting) == 0 || isMajority(started, h.servers()) {
		return
	}
	for _, s := range waiting {
		log := s.Log().Since(s.launchMark)
		for _, issuer := range started {
			failed := "The request to the server at " + issuer.Addr(harness.RPCPort) + " failed: "
			lacksState := strings.Contains(log, failed+string(wire.ErrNotReady)) || strings.Contains(log, failed+"the cluster has no CA yet")
			if !lacksState || !strings.Contains(log, "certificate expired at") || bytes.Equal(caKeyOf(s), caKeyOf(issuer)) {
				return
			}
		}
	}
	h.record("%s lacks the CA's key, and no server without a leader renews its certificate", waiting[0].Name)
	expect.KnownFault(h.t, "expired-server-without-ca-key")
}

// endIfWaitingForRestoredNode ends the history if a command waits for an evicted machine that a restore has brought back. The leader
// removes such a node for an hour after the eviction, so the clocks must have jumped since then.
func (h *history) endIfWaitingForRestoredNode(output string) {
	for _, m := range h.evicted {
		isLate := h.clocks != nil && h.ahead > m.theft.ahead
		isAwaited := func(name string) bool { return strings.Contains(output, "(lictor force-leave "+name+")") }
		if m.theft.restored && isLate && (isAwaited(m.Name) || slices.ContainsFunc(m.formerNames, isAwaited)) {
			h.record("the command waits for the evicted machine %s, which a restore has brought back", m.Name)
			expect.KnownFault(h.t, "late-restore-brings-back-evicted-node")
		}
	}
}

// endIfWaitingForUnawareClient ends the history if a command has given up on a client that is at a later statement than the servers, and
// has not noticed that they have gone back. The client has run since before that, and its log gives no advice.
func (h *history) endIfWaitingForUnawareClient(output string) {
	for _, m := range filter(h.clients(), isPresent) {
		hasRunSince := m.token.possible && m.launchMark < m.token.logMark
		if awaitsResponse(output, m) && hasRunSince && m.token.hasLostStatement && !tokenAdvice.MatchString(m.Log().Since(m.token.logMark)) {
			h.record("the command waits for %s, which has not noticed that the servers have gone back", m.Name)
			expect.KnownFault(h.t, "member-waits-for-a-lost-index")
		}
	}
}

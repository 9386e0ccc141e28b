package histories

import (
	"encoding/json"
	"regexp"
	"strings"

	"lictor/test/harness"
)

// evictServerWithACLs evicts a server that knows all ACL tokens. The operator does what the command says, until it exits with 0.
func (h *history) evictServerWithACLs(victim *machine) {
	h.grow()
	h.stopThieves(asServer)
	thief := h.steal(victim)
	h.record("evict %s, which knows all ACL tokens", victim.Name)
	const maxRounds = 6
	for round := 1; ; round++ {
		output, err := h.try(h.presentServers()[0], "evict -yes", victim.Name)
		if err == nil {
			break
		}
		h.record("  is not complete: %v", err)
		switch {
		case round == maxRounds:
			h.t.Fatal("the advice does not finish the eviction")
		case strings.Contains(output, "allow_tls = false"):
			h.endAutoEncrypt()
		case strings.Contains(output, "remove the old CA"):
			h.giveTokensTo(func(m *machine) bool { return strings.Contains(output, "  "+m.Name+" (") })
		case strings.Contains(output, "acl token clone"):
			h.replaceACLTokens(accessorID.FindAllString(output, -1))
		}
		h.awaitPresentMembers()
	}
	h.promise(victim)
	h.startThief(thief)
}

var accessorID = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// giveTokensTo gives join tokens to some clients. They lose their ca_file, too.
func (h *history) giveTokensTo(needsToken func(*machine) bool) {
	for _, m := range filter(h.clients(), needsToken) {
		h.giveToken(m, "evict")
	}
	h.awaitPresentMembers()
}

func (h *history) endAutoEncrypt() {
	h.giveTokensTo(func(m *machine) bool { return m.autoEncrypt })
	h.record("turn off allow_tls")
	h.access.refusesAutoEncrypt = true
	h.reconfigureServers()
}

// reconfigureServers restarts one server after the other with the present settings for access control.
func (h *history) reconfigureServers() {
	for _, s := range h.servers() {
		s.Set(h.access.settings(asServer))
		h.restart(s)
		h.await(s.Name+" to reach a leader", func() error { return harness.ReachesLeader(s.Agent) })
	}
}

// replaceACLTokens gives the operator and all agents new ACL tokens, removes initial_management, and deletes the old tokens.
func (h *history) replaceACLTokens(accessors []string) {
	h.record("replace %d ACL tokens", len(accessors))
	var management struct{ SecretID string }
	h.await("a new management token", func() error {
		response, err := h.presentServers()[0].Do("PUT", "/v1/acl/token", []byte(`{"Policies": [{"Name": "global-management"}]}`))
		if err != nil {
			return err
		}
		return json.Unmarshal(response, &management)
	})
	h.useManagementToken(management.SecretID)
	h.reconfigureServers()
	for _, m := range h.clients() {
		h.replaceAgentToken(m)
	}
	for _, accessor := range accessors {
		h.operate(h.presentServers()[0], "acl token delete", "-accessor-id="+accessor)
	}
}

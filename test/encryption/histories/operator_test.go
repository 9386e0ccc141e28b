package histories

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"lictor/test/harness"
)

// This file has the operator, who runs commands and follows advice.

// command runs a command on a server once, and returns its output. words are the name of the command, and its flags. Any goroutine may
// call it.
func (h *history) command(server *machine, words string, args ...string) (output string, err error) {
	line := slices.Concat(strings.Fields(words), h.access.flags(), []string{"-http-addr=" + server.Addr(harness.HTTPPort)}, args)
	r, err := h.cluster.OK(h.cluster.Dir, line...)
	if err != nil {
		err = fmt.Errorf("%w%s", err, r.Stdout)
	}
	return r.Stdout + r.Stderr, err
}

// try is command for an operator who follows advice while the command waits, and reads its output.
func (h *history) try(server *machine, words string, args ...string) (output string, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		output, err = h.command(server, words, args...)
	}()
	for {
		select {
		case <-done:
			for _, m := range h.members {
				m.token.toldByCommand = m.token.toldByCommand || advisesToken(output, m)
			}
			for _, unused := range revokeAdvice.FindAllStringSubmatch(output, -1) {
				_, err := h.command(server, "join-token revoke", unused[1])
				h.record("revoke an unused join token, as the command advises: %v", err)
			}
			h.revokeLostServers(server, output)
			h.removeLostKeyHolders(server, output)
			h.removeFormerNames(server, output)
			if h.onlyLacksRecordOfVictim(output) {
				if !exitsWith2(err) {
					h.t.Errorf("evict names a way in, and ends with the error %v, want the status 2", err)
				}
				h.record("  the eviction is as complete as it can be: the servers have lost their record of the machine")
				return output, nil
			}
			return output, err
		case <-time.After(time.Second):
			h.followAdvice()
		}
	}
}

// operate runs a command that must exit with 0 at the first attempt. It may ask the operator to give a member a join token, and it may stop
// waiting for a client that is deciding, because that takes longer than a command waits. If its leader is cut off, it may not know the outcome.
func (h *history) operate(server *machine, words string, args ...string) {
	h.t.Helper()
	began, deciding := time.Now(), filter(filter(h.clients(), isPresent), h.isDeciding)
	output, err := h.try(server, words, args...)
	switch {
	case err == nil:
		return
	case slices.ContainsFunc(h.members, func(m *machine) bool { return advisesToken(output, m) }):
		h.record("  asks for a join token: %v", err)
	case exitsWith2(err) && len(h.lostServersIn(output)) > 0:
		h.record("  names a server that will not come back: %v", err)
	case exitsWith2(err) && len(h.formerNamesIn(output)) > 0:
		h.record("  waits for a name that its machine has given up: %v", err)
	case exitsWith2(err) && slices.ContainsFunc(deciding, func(m *machine) bool { return awaitsResponse(output, m) }):
		h.record("  waits for a client that is deciding: %v", err)
	case slices.ContainsFunc(filter(h.servers(), isCutOff), func(m *machine) bool { return hasUnknownOutcomeAt(err, m) }):
		h.record("  went to a leader that had just been cut off: %v", err)
	default:
		harness.FailSince(h.t, began, fmt.Errorf("%s must succeed at the first attempt: %w", words, err))
	}
	h.repeatUntilDone(server, words, args...)
}

var quorumAdvice = regexp.MustCompile(`A quorum with server (\S+), which has missed the eviction`)

// lostServersIn returns the servers that are no members any more, of those that evict has named as partners of a thief.
func (h *history) lostServersIn(output string) (names []string) {
	for _, match := range quorumAdvice.FindAllStringSubmatch(output, -1) {
		if !h.hasMember(match[1]) {
			names = append(names, match[1])
		}
	}
	return names
}

func (h *history) revokeLostServers(server *machine, output string) {
	for _, name := range h.lostServersIn(output) {
		_, err := h.command(server, "authority revoke", name)
		h.record("revoke the lost server %s, as the command advises: %v", name, err)
	}
}

var keyHolderAdvice = regexp.MustCompile(`If it will not come back: lictor force-leave -wan ((\S+)\.dc\d)`)

// removeLostKeyHolders removes servers of the other datacenter that are no members any more, if evict says that they may use the old key.
func (h *history) removeLostKeyHolders(server *machine, output string) {
	for _, match := range keyHolderAdvice.FindAllStringSubmatch(output, -1) {
		if !h.hasMember(match[2]) {
			_, err := h.command(server, "force-leave -wan", match[1])
			h.record("force-leave -wan %s, as the command advises: %v", match[1], err)
		}
	}
}

var downAdvice = regexp.MustCompile(`it is down, and has only the old key: start it, or remove it \(lictor force-leave (\S+)\)`)

// formerNamesIn returns the former names of members, of those for which a change of the gossip key waits. If a machine is killed and then
// renamed, its former name stays in the catalog as a failed agent. A server that has restarted since knows nothing else about that agent.
func (h *history) formerNamesIn(output string) (names []string) {
	for _, match := range downAdvice.FindAllStringSubmatch(output, -1) {
		if slices.ContainsFunc(h.members, func(m *machine) bool { return slices.Contains(m.formerNames, match[1]) }) {
			names = append(names, match[1])
		}
	}
	return names
}

func (h *history) removeFormerNames(server *machine, output string) {
	for _, name := range h.formerNamesIn(output) {
		_, err := h.command(server, "force-leave", name)
		h.record("force-leave %s, as the command advises: %v", name, err)
	}
}

func (h *history) hasMember(name string) bool {
	return slices.ContainsFunc(h.members, func(m *machine) bool { return m.Name == name })
}

func exitsWith2(err error) bool { return err != nil && strings.Contains(err.Error(), "exit 2:") }

// hasUnknownOutcomeAt reports whether a command has failed because a server did not answer a request that is never sent twice.
func hasUnknownOutcomeAt(err error, server *machine) bool {
	return strings.Contains(err.Error(), " on "+server.Name+" (") && strings.Contains(err.Error(), "the outcome is unknown")
}

// awaitsResponse reports whether the output of a command says that it waits for a member to respond.
func awaitsResponse(output string, m *machine) bool {
	return strings.Contains(output, " "+m.Name+": it has not responded yet")
}

// repeatUntilDone repeats a command until it exits with 0. It is for a command that waits for members which are on their way back.
func (h *history) repeatUntilDone(server *machine, words string, args ...string) {
	h.t.Helper()
	lastError := ""
	h.awaitWithAdvice(words+" to succeed", func() error {
		_, err := h.try(server, words, args...)
		if err != nil && err.Error() != lastError {
			lastError = err.Error()
			h.record("  must be repeated: %s", lastError)
		}
		return err
	})
}

// awaitWithAdvice is await for a condition that may need the operator.
func (h *history) awaitWithAdvice(what string, ok func() error) {
	h.t.Helper()
	began := time.Now()
	h.await(what, func() error {
		err := ok()
		if err != nil && time.Since(began) > adviceInterval {
			h.followAdvice()
		}
		return err
	})
}

// tokenNeed says whether a member may get a join token. Agents advise one whenever no server answers, so the operator believes a log or
// lictor health only if a token is possible. All other members must come back by themselves.
type tokenNeed struct {
	possible      bool // it has auto_encrypt, or the servers have gone back to a time before its statement or admission
	logMark       int  // earlier advice in its log is out of date
	toldByCommand bool
}

// adviceInterval is how long the operator waits before looking for advice, and between two looks.
const adviceInterval = 5 * time.Second

// followAdvice gives a join token to each member or datacenter that was told to get one.
func (h *history) followAdvice() {
	servers := h.presentServers()
	needy := filter(h.members, func(m *machine) bool { return isPresent(m) && (m.token.possible || m.token.toldByCommand) })
	if len(servers) == 0 || len(needy) == 0 || time.Since(h.healthAsked) < adviceInterval {
		return
	}
	health, _ := h.command(servers[0], "health") // its status is 2 if there is advice
	for _, m := range needy {
		switch {
		case m == h.remote:
			h.trustAgain()
		case m.token.toldByCommand:
			h.giveToken(m, "a command")
		case h.access != nil && strings.Contains(m.Log().Since(m.token.logMark), "ACL not found; set acl.tokens.agent"):
			h.replaceAgentToken(m)
		case advisesToken(health, m):
			h.giveToken(m, "lictor health")
		case tokenAdvice.MatchString(m.Log().Since(m.token.logMark)) && !h.isBack(m):
			h.giveToken(m, "its log")
		}
	}
	h.healthAsked = time.Now()
}

// recordHealth logs what the operator can see when a history is stuck.
func (h *history) recordHealth() {
	for _, server := range filter(filter(h.members, isServer), isPresent) {
		if server == h.remote || server == h.presentServers()[0] {
			health, _ := h.command(server, "health")
			h.record("lictor health on %s:\n%s", server.Name, health)
		}
	}
}

func (h *history) isBack(m *machine) bool {
	return h.readFresh(m, m.Datacenter, honestReadTimeout) == nil && seesAlive(h.presentServers()[0], m) == nil
}

// giveToken restarts a member with a join token. One token must be enough.
func (h *history) giveToken(m *machine, adviser string) {
	h.record("give %s a join token, as %s advises", m.Name, adviser)
	h.stop(m, syscall.SIGKILL)
	m.token = tokenNeed{}
	m.allowGoingBack()
	h.access.prepareForToken(h, m)
	h.launchWithToken(m, without(h.presentServers(), m))
}

// trustAgain makes dc2 trust the servers of dc1, if its log advises that.
func (h *history) trustAgain() {
	if !strings.Contains(h.remote.Log().Since(h.remote.token.logMark), "run lictor authority trust") {
		return
	}
	h.remote.token.logMark = h.remote.Log().Mark()
	_, err := h.command(h.remote, "authority trust", harness.JoinToken(h.t, h.cluster, h.presentServers()[0].Agent))
	h.record("authority trust on %s, as its log advises: %v", h.remote.Name, err)
}

var (
	tokenAdvice  = regexp.MustCompile(`(?i)(needs?|give|start)[^.\n]* (a|new) join token`)
	revokeAdvice = regexp.MustCompile(`lictor join-token revoke ([0-9a-f]{16})`)
	paragraph    = regexp.MustCompile(`.+(\n[ \t].*)*`) // a line, and the indented lines below it
)

// advisesToken reports whether a paragraph in the output of a command names a member, and advises a join token.
func advisesToken(output string, m *machine) bool {
	name := regexp.MustCompile(`(^|\s)` + m.Name + `\b`)
	return slices.ContainsFunc(paragraph.FindAllString(output, -1), func(text string) bool {
		isForOlderRelease := strings.Contains(text, "older release")
		return name.MatchString(text) && tokenAdvice.MatchString(text) && !isForOlderRelease
	})
}

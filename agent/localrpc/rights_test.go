package localrpc

import (
	"fmt"
	"slices"
	"testing"

	"lictor/gossip"
	"lictor/internal/peercred"
	"lictor/rpc/wire"
)

// Another user may use a command for operators if his token has the right that the HTTP API asks for.
func TestTokenTakesThePlaceOfAnOperator(t *testing.T) {
	t.Parallel()
	const (
		writesAgent, writesOperator, firesEvent = `agent "n1" { policy = "write" }`, `operator = "write"`, `event "" { policy = "write" }`
		readsKeys, writesKeys                   = `keyring = "read"`, `keyring = "write"`
	)
	want := map[string][]string{ // the tokens that permit each command
		cmdJoin: {writesAgent}, cmdLeave: {writesAgent}, cmdReload: {writesAgent}, cmdReloadRun: {writesAgent}, cmdMonitor: {readsAgent, writesAgent},
		cmdForceLeave: {writesOperator}, cmdVerify: {writesOperator}, cmdEventFire: {firesEvent}, cmdListKeys: {readsKeys, writesKeys},
		cmdInstallKey: {writesKeys}, cmdUseKey: {writesKeys}, cmdRemoveKey: {writesKeys}, cmdKeyring: {writesKeys},
	}
	tokens := []string{"", readsAgent, writesAgent, `operator = "read"`, writesOperator, `event "" { policy = "read" }`, firesEvent, readsKeys, writesKeys}
	may := func(s *Server, socket bool, command, token string, body any) bool {
		outsider := session{caller: peercred.User{Name: "user 7", Socket: socket}, s: s}
		return outsider.mayRun(t.Context(), &requestHeader{Command: command, Token: &token}, table[command], body) == nil
	}
	controlled, uncontrolled := withACLs(""), &Server{api: closedAPI{}}
	for name, r := range table {
		if r.access != accessPrivileged {
			continue
		}
		body := r.body(&requestHeader{Token: new("")})
		for _, token := range tokens {
			for _, socket := range []bool{false, true} {
				if got := may(controlled, socket, name, token, body); got != slices.Contains(want[name], token) {
					t.Errorf("%s with the token %q: %t", name, token, got)
				}
				if may(uncontrolled, socket, name, token, body) {
					t.Errorf("%s with the token %q is open without access control", name, token)
				}
			}
		}
	}
	if !may(controlled, false, cmdKeyring, readsKeys, &wire.KeyringRequest{Operation: wire.KeyringList}) {
		t.Error("a list of the keys needs more than keyring:read")
	}
	if !may(controlled, true, cmdMembers, readsMembers, nil) || may(controlled, true, cmdStats, readsMembers, nil) {
		t.Error("the token does not decide what a caller may read over the socket")
	}
}

// If the API lets every user in, ACLs still decide, and the commands that the API lacks stay with the operators.
func TestCommandsOfAnOpenAgent(t *testing.T) {
	t.Parallel()
	onlySerfHas := []string{cmdTags, cmdEvent, cmdQuery, cmdRespond, cmdStream}
	keyCommands := []string{cmdInstallKey, cmdUseKey, cmdRemoveKey, cmdListKeys}
	denying := withACLs("")
	denying.api = openAPI{}
	for name, r := range table {
		if r.access == accessBeforeAuth || r.access == accessAnyone {
			continue
		}
		for _, inSerfDialect := range []bool{false, true} {
			head := &requestHeader{Command: name}
			if !inSerfDialect {
				head.Token = new("")
			}
			may := func(s *Server) bool {
				return (&session{caller: peercred.User{Name: "user 7"}, s: s}).mayRun(t.Context(), head, r, r.body(head)) == nil
			}
			forOperators := slices.Contains(onlySerfHas, name) || inSerfDialect && slices.Contains(keyCommands, name)
			if got := may(&Server{api: openAPI{}}); got == forOperators {
				t.Errorf("%s, in Serf's dialect %t: permitted is %t", name, inSerfDialect, got)
			}
			if may(denying) {
				t.Errorf("%s, in Serf's dialect %t: permitted to a token without rights", name, inSerfDialect)
			}
		}
	}
}

// Like the API, the member lists have only the nodes that the token may read.
func TestMembersAreFiltered(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	c := &session{s: withACLs("")}
	c.s.backend = f
	own := f.Members(gossip.LAN)[0].Name
	for _, command := range []string{cmdMembers, cmdMembersLAN, cmdMembersFiltered} {
		for node, visible := range map[string]int{own: 1, "another": 0} {
			token := fmt.Sprintf(`node %q { policy = "read" }`, node)
			res, err := table[command].run(t.Context(), c, &requestHeader{Command: command, Token: &token}, nil)
			if got, _ := res.(*membersResponse); err != nil || len(got.Members) != visible || got.Filtered != (visible == 0) {
				t.Errorf("%s with %s: %+v, %v", command, token, res, err)
			}
		}
	}
}

// The group of the socket may use every command, except to read or change gossip keys.
func TestGroupOfTheSocket(t *testing.T) {
	t.Parallel()
	member := session{caller: peercred.User{Name: "user 7", Socket: true, InSocketGroup: true}, s: &Server{api: closedAPI{}}}
	may := func(command string, body any) bool {
		return member.mayRun(t.Context(), &requestHeader{Command: command}, table[command], body) == nil
	}
	refused := map[string]bool{cmdListKeys: true, cmdInstallKey: true, cmdUseKey: true, cmdRemoveKey: true, cmdKeyring: true}
	for name, r := range table {
		if got := may(name, r.body(&requestHeader{})); got == refused[name] {
			t.Errorf("%s is permitted: %t", name, got)
		}
	}
	for _, name := range []string{"_serf_list-keys", "_serf_install-key", "_serf_use-key", "_serf_remove-key"} {
		if may(cmdQuery, &queryRequest{Name: name}) {
			t.Errorf("the query %s is permitted", name)
		}
	}
}

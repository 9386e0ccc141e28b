package localrpc

import (
	"context"
	"testing"

	"lictor/agent/acl"
	"lictor/internal/peercred"
	"lictor/rpc/wire"
)

// Another user may use a command for operators if his token has the right that the HTTP API asks for.
func TestTokenTakesThePlaceOfAnOperator(t *testing.T) {
	t.Parallel()
	const agentWrite, keysRead, keysWrite = `'agent:write' on ""`, "'keyring:read'", "'keyring:write'"
	want := map[string]string{
		cmdJoin: agentWrite, cmdLeave: agentWrite, cmdReload: agentWrite, cmdReloadRun: agentWrite, cmdMonitor: `'agent:read' on ""`,
		cmdForceLeave: "'operator:write'", cmdVerify: "'operator:write'", cmdEventFire: `'event:write' on ""`,
		cmdListKeys: keysRead, cmdInstallKey: keysWrite, cmdUseKey: keysWrite, cmdRemoveKey: keysWrite, cmdKeyring: keysWrite,
	}
	permits := func(_ context.Context, token string, right acl.Permission) error { // a token is the text of its only right
		if token != right.String() {
			return wire.ErrPermissionDenied
		}
		return nil
	}
	may := func(s *Server, socket bool, command, token string, body any) bool {
		stranger := session{caller: peercred.User{Name: "user 7", Socket: socket}, s: s}
		return stranger.mayRun(t.Context(), &requestHeader{Command: command, Token: &token}, table[command].access, body) == nil
	}
	controlled, uncontrolled := &Server{backend: &fakeAgent{mayRead: "members"}, permits: permits}, &Server{backend: &fakeAgent{mayRead: "all"}}
	for name, r := range table {
		if r.access != accessPrivileged {
			continue
		}
		body := r.body(&requestHeader{Token: new("")})
		for _, token := range []string{"", agentWrite, keysRead, keysWrite, want[name]} {
			for _, socket := range []bool{false, true} {
				if got := may(controlled, socket, name, token, body); got != (token != "" && token == want[name]) {
					t.Errorf("%s with the token %q: %t", name, token, got)
				}
				if may(uncontrolled, socket, name, token, body) {
					t.Errorf("%s with the token %q is open without access control", name, token)
				}
			}
		}
	}
	if !may(controlled, false, cmdKeyring, keysRead, &wire.KeyringRequest{Operation: wire.KeyringList}) {
		t.Error("a list of the keys needs more than keyring:read")
	}
	if !may(controlled, true, cmdMembers, "t", nil) || may(controlled, true, cmdStats, "t", nil) || may(uncontrolled, true, cmdMembers, "t", nil) {
		t.Error("the token does not decide what a caller may read over the socket")
	}
}

// The group of the socket may use every command, except to read or change gossip keys.
func TestGroupOfTheSocket(t *testing.T) {
	t.Parallel()
	member := session{caller: peercred.User{Name: "user 7", Socket: true, InSocketGroup: true}, s: &Server{}}
	may := func(command string, body any) bool {
		return member.mayRun(t.Context(), &requestHeader{Command: command}, table[command].access, body) == nil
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

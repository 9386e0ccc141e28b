package identity

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// A join token that must not work does not work, and both ends say why. The agent ends with an
// error instead of trying again.
func TestRefusedJoinTokens(t *testing.T) {
	t.Parallel()
	c, others := harness.NewChecked(t), harness.NewChecked(t)
	s, other := c.AddServer("s1"), others.AddServer("s1")
	for _, first := range []*harness.Agent{s, other} {
		harness.Must(t, first.Start("-authority"))
		harness.AwaitLeader(t, first)
	}

	used := harness.JoinToken(t, c, s)
	first := c.AddClient("c1")
	harness.Must(t, first.Start("-join-token="+used))
	revoked := harness.JoinToken(t, c, s)
	token, err := authority.ParseJoinToken(revoked)
	harness.Must(t, err)
	_, err = c.OK(c.Dir, "join-token", "revoke", "-http-addr="+s.Addr(harness.HTTPPort), token.ID)
	harness.Must(t, err)
	invented, err := authority.NewJoinToken(token.CAHash, "dc1", "consul").Text()
	harness.Must(t, err)
	altered := []byte(harness.JoinToken(t, c, s))
	middle := &altered[len(altered)/2]
	*middle = map[bool]byte{true: 'B', false: 'A'}[*middle == 'A']

	thief := c.AddClient("thief")
	for _, row := range []struct {
		name, token  string
		here, server string // what the agent and the server say; "" means that the server is not asked
	}{
		{"used by another machine", used, wire.ErrTokenUsed.Error(), wire.ErrTokenUsed.Error()},
		{"expired", harness.JoinToken(t, c, s, "-ttl=1ms"), wire.ErrTokenExpired.Error(), wire.ErrTokenExpired.Error()},
		{"revoked", revoked, wire.ErrTokenRevoked.Error(), wire.ErrTokenRevoked.Error()},
		{"invented", invented, wire.ErrTokenUnknown.Error(), wire.ErrTokenUnknown.Error()},
		{"altered", string(altered), "contains a typo", ""},
		{"of another cluster", harness.JoinToken(t, others, other), "belongs to another cluster", "the peer refused our certificate"},
	} {
		atThief, atServer := thief.Log().Mark(), s.Log().Mark()
		harness.Must(t, thief.Launch("-join-token="+row.token))
		if code, err := thief.Wait(); code != 1 || err != nil {
			t.Errorf("%s: exit status %d, %v", row.name, code, err)
		}
		harness.WantLog(t, thief, atThief, regexp.QuoteMeta(row.here))
		if row.server != "" {
			harness.WantLog(t, s, atServer, regexp.QuoteMeta(thief.IP)+".*"+regexp.QuoteMeta(row.server))
		}
		if text := thief.Log().Since(atThief) + s.Log().Since(atServer); strings.Contains(text, row.token) {
			t.Errorf("%s: the token is in a log", row.name)
		}
	}
	if files, err := filepath.Glob(filepath.Join(thief.DataDir(), "authority", "member*")); len(files) > 0 || err != nil {
		t.Errorf("an agent that was refused has %v, %v", files, err)
	}
	harness.Must(t, first.RPC())
}

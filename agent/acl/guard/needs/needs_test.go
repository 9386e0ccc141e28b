package needs

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"lictor/rpc/wire"
)

// program makes the calls of a program with one token.
type program struct {
	*Teller
	token string
}

func (p program) session(op, id string) {
	req := &wire.SessionRequest{Op: op, Session: wire.Session{ID: id}, WriteRequest: wire.WriteRequest{Token: p.token}}
	p.Note("dc1", wire.MethodSessionApply, req, &id)
}

func (p program) renew(id string) {
	p.Note("dc1", wire.MethodSessionRenew, &wire.SessionSpecificRequest{SessionID: id, QueryOptions: wire.QueryOptions{Token: p.token}}, nil)
}

func (p program) lock(id, key string) {
	succeeded := true
	req := &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: key, Session: id}, WriteRequest: wire.WriteRequest{Token: p.token}}
	p.Note("dc1", wire.MethodKVSApply, req, &succeeded)
}

func TestTellerKeepsOnlyTokensInUse(t *testing.T) {
	for name, c := range map[string]struct {
		then func(program)
		want []string
	}{
		"renewed":          {func(p program) { p.renew("s") }, []string{"s  old", "s k old"}},
		"another token":    {func(p program) { program{p.Teller, "new"}.renew("s") }, []string{"s  new"}},
		"destroyed":        {func(p program) { p.session(wire.SessionDestroy, "s") }, nil},
		"report mode ends": {func(p program) { p.Forget() }, nil},
		"many short jobs": {func(p program) {
			for i := range 2 * remembered {
				id := fmt.Sprint(i)
				p.session(wire.SessionCreate, id)
				p.lock(id, "job")
				p.session(wire.SessionDestroy, id)
			}
		}, []string{"s  old", "s k old"}},
	} {
		p := program{&Teller{}, "old"}
		p.session(wire.SessionCreate, "s")
		p.lock("s", "k")
		c.then(p)
		var got []string
		err := p.Accept([]byte(`{"Round": "1"}`))(t.Context(), func(_ context.Context, req *wire.ACLNeedsRequest) error {
			for _, need := range req.Needs {
				got = append(got, need.Session+" "+need.Key+" "+need.Token)
			}
			return nil
		})
		if slices.Sort(got); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %d needs, beginning with %q, and %v; want %q", name, len(got), got[:min(len(got), 3)], err, c.want)
		}
	}
}

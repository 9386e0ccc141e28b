package cache

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/reads"
	"lictor/internal/refresh"
	"lictor/rpc/wire"
)

// The cached result of a prepared query lasts for as long as the servers answer with the same rights, or do not answer.
func TestCacheConfirmsRights(t *testing.T) {
	const confirmAfter = 30 * time.Second
	for name, row := range map[string]struct {
		rights uint64
		err    error
		slow   time.Duration
		want   string // "" if the request gets err
	}{
		"the same rights":       {rights: 1, want: "old"},
		"other rights":          {rights: 2, want: "new"},
		"servers without stamp": {want: "new"},
		"no leader":             {err: wire.ErrNoLeader, want: "old"},
		"servers that hang":     {rights: 2, slow: time.Minute, want: "old"},
		"a deleted token":       {err: wire.ErrACLNotFound},
		"a deleted query":       {err: wire.ErrQueryNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cache := New(Config{ConfirmAfter: confirmAfter})
				t.Cleanup(cache.Use())
				due, calls := time.Now().Add(confirmAfter), make(chan struct{}, 10)
				fetch := func(context.Context, wire.ReadRequest) (*reads.Answer, error) {
					calls <- struct{}{}
					if time.Now().Before(due) {
						return &reads.Answer{Body: []byte("old"), Meta: wire.QueryMeta{Rights: 1}}, nil
					}
					time.Sleep(row.slow)
					return &reads.Answer{Body: []byte("new"), Meta: wire.QueryMeta{Rights: row.rights}}, row.err
				}
				ask := func(want string, wantCalls int) {
					t.Helper()
					begun := time.Now()
					got, _, _, err := cache.Get(t.Context(), 1, reads.Read{Req: &wire.PreparedQueryExecuteRequest{}, Volatile: true, Fetch: fetch})
					switch {
					case want == "" && !errors.Is(err, row.err):
						t.Errorf("got %v, want %v", err, row.err)
					case want == "":
					case err != nil || string(got.Body) != want:
						t.Errorf("got %+v, %v, want %q", got, err, want)
					case len(calls) != wantCalls || time.Since(begun) > refresh.Patience:
						t.Errorf("%d calls, and an answer after %s", len(calls), time.Since(begun))
					}
				}
				ask("old", 1)
				time.Sleep(confirmAfter - time.Second)
				ask("old", 1)
				time.Sleep(time.Second)
				ask(row.want, 2)
				ask(row.want, 2)
				time.Sleep(row.slow)
			})
		})
	}
}

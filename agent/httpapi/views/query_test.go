package views

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// quietStream has the end of a snapshot, and then no changes.
type quietStream struct {
	ctx   context.Context
	first []byte
}

func (s *quietStream) Next() (b []byte, err error) {
	if b, s.first = s.first, nil; b != nil {
		return b, nil
	}
	<-s.ctx.Done()
	return nil, s.ctx.Err()
}

func (*quietStream) Close() {}

// If a view cannot answer a query, the DNS cache asks a server. Then only the rest of the wait is left. If
// the view is older than the cache, as after the servers were restored from a backup, the wait is over: a
// server must answer at once with what there is.
func TestServersAnswerWhatAViewCannot(t *testing.T) {
	const after, wait = 9, time.Minute
	for name, row := range map[string]struct {
		stream     func(ctx context.Context) (Stream, error)
		index      uint64
		atMostLeft time.Duration
	}{
		"view is behind": {func(ctx context.Context) (Stream, error) {
			framed := subscribe.AppendEvent(nil, &subscribe.Event{Index: after - 1, EndOfSnapshot: true})
			event, err := subscribe.ReadMessage(bytes.NewReader(framed), len(framed))
			return &quietStream{ctx, event}, err
		}, 0, 0},
		"no view": {func(ctx context.Context) (Stream, error) { <-ctx.Done(); return nil, ctx.Err() }, after, wait - 3*time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				set := New(Config{Log: hclog.NewNullLogger(), Subscribe: func(ctx context.Context, _ int, _ *subscribe.Request) (Stream, error) {
					return row.stream(ctx)
				}})
				defer set.Close()
				req := &wire.ServiceSpecificRequest{ServiceName: "web", QueryOptions: wire.QueryOptions{AllowStale: true, MinQueryIndex: after, MaxQueryTime: wait}}
				if set.Answer(t.Context(), "Health.ServiceNodes", req, &wire.IndexedCheckServiceNodes{}) {
					t.Fatal("the view has answered")
				}
				if req.MinQueryIndex != row.index || req.MaxQueryTime > row.atMostLeft || row.index > 0 && req.MaxQueryTime <= 0 {
					t.Errorf("the server is asked for something newer than %d within %s; want %d and at most %s", req.MinQueryIndex, req.MaxQueryTime, row.index, row.atMostLeft)
				}
			})
		})
	}
}

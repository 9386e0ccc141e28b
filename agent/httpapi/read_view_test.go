package httpapi

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/httpapi/views"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// stampingServers report the rights with which they answer, and end a blocking query whose caller knows other rights.
type stampingServers struct {
	*fake
	rights atomic.Uint64
}

// RPC implements Backend.
func (s *stampingServers) RPC(ctx context.Context, method string, args, reply any) error {
	req := wire.CopyRead(args.(wire.ReadRequest))
	o := req.Options()
	if wire.RightsDiffer(o.KnownRights, s.rights.Load()) {
		o.MinQueryIndex = 0
	}
	o.KnownRights = 0
	err := s.fake.RPC(ctx, method, req, reply)
	reply.(interface{ Meta() *wire.QueryMeta }).Meta().Rights = s.rights.Load()
	return err
}

// A watch ends if the rights of its token change while its stream is cut, wherever it goes on waiting. Otherwise it keeps waiting.
func TestWatchNoticesRightsThatChangeWithoutAStream(t *testing.T) {
	t.Parallel()
	for name, cut := range map[string]struct {
		lasts time.Duration
		with  error
	}{
		"a short cut":        {time.Second, io.ErrUnexpectedEOF},
		"a long cut":         {20 * time.Second, io.ErrUnexpectedEOF},
		"a refusal for load": {time.Hour, subscribe.Status(subscribe.ResourceExhausted, "no")},
	} {
		for _, query := range []string{"", "&cached"} {
			for _, http2 := range []bool{false, true} { // only a request over HTTP/1 is parked
				for _, rightsAfter := range []uint64{1, 2} {
					t.Run(fmt.Sprintf("%s%s, HTTP/2: %t, rights: %d", name, query, http2, rightsAfter), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) {
							servers := &stampingServers{fake: newFake(t, 1)}
							index := servers.change()
							servers.rights.Store(1)
							untilCut, cutNow := context.WithCancel(t.Context())
							mendedAt := time.Now().Add(cut.lasts)
							set := views.New(views.Config{Log: hclog.NewNullLogger(),
								Subscribe: func(ctx context.Context, _ int, _ *subscribe.Request) (views.Stream, error) {
									if untilCut.Err() == nil {
										ctx = untilCut
									} else if time.Now().Before(mendedAt) {
										return nil, cut.with
									}
									end := subscribe.Event{Index: index, EndOfSnapshot: true, Rights: servers.rights.Load()}
									return &snapshotStream{ctx: ctx, done: func() {}, events: []subscribe.Event{end}}, nil
								}})
							t.Cleanup(set.Close)
							send := serveRemotely(t, Config{Backend: servers, Views: set}).connectWithBodies(1, http2)
							send("GET", "/v1/health/service/web?cached", nil)()
							answer := send("GET", fmt.Sprintf("/v1/health/service/web?index=%d&wait=5m%s", index, query), nil)
							synctest.Wait()

							servers.rights.Store(rightsAfter)
							cutNow()
							time.Sleep(45 * time.Second)
							if want := map[uint64]string{1: "waits", 2: "200 "}[rightsAfter]; !strings.HasPrefix(answer(), want) {
								t.Errorf("got %.100s, want %s", answer(), want)
							}
						})
					})
				}
			}
		}
	}
}

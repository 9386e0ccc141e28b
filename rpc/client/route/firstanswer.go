package route

import (
	"context"
	"sync"
	"time"

	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// race asks servers in their order, and returns the first answer with its server. It asks the next server after stagger, or as soon as
// a call fails. If all calls fail, it returns the last error. It cancels the calls that have lost, and waits until they have returned.
func race[T any](
	ctx context.Context, servers []client.Target, stagger time.Duration, ask func(context.Context, client.Target) (T, error),
) (client.Target, T, error) {
	type result struct {
		server client.Target
		answer T
		err    error
	}
	callCtx, cancel := context.WithCancel(ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel() // before the wait
	results := make(chan result, len(servers))
	last := result{err: wire.ErrNoServers}
	for asked, failed := 0, 0; failed < len(servers); {
		var askNext <-chan time.Time
		if asked < len(servers) {
			t := servers[asked]
			calls.Go(func() {
				answer, err := ask(callCtx, t)
				results <- result{t, answer, err}
			})
			asked++
			askNext = time.After(stagger)
		}
		select {
		case <-askNext:
		case last = <-results:
			if last.err == nil {
				return last.server, last.answer, nil
			}
			failed++
			if ctx.Err() != nil {
				servers = servers[:asked]
			}
		}
	}
	return client.Target{}, last.answer, last.err
}

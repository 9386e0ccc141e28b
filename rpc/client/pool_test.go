package client

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

// scriptedDialer gives each dial the next function that it receives.
type scriptedDialer chan func() (net.Conn, error)

func (d scriptedDialer) Dial(ctx context.Context, _ string) (net.Conn, error) {
	select {
	case dial := <-d:
		return dial()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// A failed dial counts until another dial has ended, or the pool has closed its unused sessions. Only a slow failure shortens the wait
// for the next dial.
func TestFailedDials(t *testing.T) {
	const patience = 5 * time.Second
	for name, row := range map[string]struct {
		failsAfter []time.Duration
		pause      time.Duration
		wantFailed bool
		wantWait   time.Duration
	}{
		"no dial":             {nil, 0, false, patience},
		"a fast failure":      {[]time.Duration{0}, 0, true, patience},
		"a slow failure":      {[]time.Duration{time.Second}, 0, true, slowDialWait},
		"slow, and then fast": {[]time.Duration{time.Second, 0}, 0, true, patience},
		"a minute ago":        {[]time.Duration{time.Second}, time.Minute, false, patience},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dialer, server := make(scriptedDialer, 1), Target{Addr: "192.0.2.1:8300"}
				p := NewPool(PoolConfig{Dialer: dialer})
				defer p.Close()
				call := func() time.Duration {
					ctx, cancel := context.WithTimeout(t.Context(), patience)
					defer cancel()
					begun := time.Now()
					p.Call(ctx, server, wire.MethodStatusPing, struct{}{}, nil)
					return time.Since(begun)
				}
				for _, d := range row.failsAfter {
					dialer <- func() (net.Conn, error) {
						time.Sleep(d)
						return nil, &net.OpError{Op: "dial", Err: io.EOF}
					}
					call()
				}
				time.Sleep(row.pause)
				failedBefore := p.LastDialFailed(server)
				waited := call() // this dial hangs
				if failedDuring := p.LastDialFailed(server); failedBefore != row.wantFailed || failedDuring != row.wantFailed || waited != row.wantWait {
					t.Errorf("failed before the next dial: %t, and during it: %t; the call has waited %s", failedBefore, failedDuring, waited)
				}
			})
		})
	}
}

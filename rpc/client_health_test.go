package rpc

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
)

// Each event changes only its part of a server's health.
func TestServerHealth(t *testing.T) {
	t.Parallel()
	a, b := Target{Addr: "a"}, Target{Addr: "b"}
	const rtt = time.Second
	for name, row := range map[string]struct {
		event     func(*healthTable)
		want      serverHealth
		isStalled bool
	}{
		"it answers":          {func(h *healthTable) { h.noteAnswer(a) }, serverHealth{false, rtt}, false},
		"another one answers": {func(h *healthTable) { h.noteAnswer(b) }, serverHealth{true, rtt}, false},
		"a faster ping":       {func(h *healthTable) { h.notePing(a, rtt/2) }, serverHealth{true, rtt / 2}, true},
		"a slower ping":       {func(h *healthTable) { h.notePing(a, 2*rtt) }, serverHealth{true, rtt}, true},
		"a timeout":           {func(h *healthTable) { h.noteFailure(a, os.ErrDeadlineExceeded, 0) }, serverHealth{true, rtt}, true},
		"a refusal":           {func(h *healthTable) { h.noteFailure(a, io.EOF, 0) }, serverHealth{true, rtt}, false},
		"gossip drops it":     {func(h *healthTable) { h.noteDropped(a) }, serverHealth{}, true},
		"it is gone for good": {func(h *healthTable) { h.noteDropped(a); h.noteAnswer(b) }, serverHealth{}, false},
	} {
		var h healthTable
		h.setSilent(a, true)
		h.noteFailure(a, errLateRequest, 0)
		h.noteFailure(b, errLateRequest, 0)
		h.notePing(a, rtt)
		row.event(&h)
		got, isKept := h.servers[a.key()]
		_, isStalled := h.backoff.stalls[a.key()]
		if got != row.want || isKept == (got == serverHealth{}) || isStalled != row.isStalled || h.seemsOverloaded() != isStalled {
			t.Errorf("%s: %+v with the stalls %v (kept: %t), want %+v", name, got, h.backoff.stalls, isKept, row.want)
		}
	}
}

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
				failedBefore := p.lastDialFailed(server)
				waited := call() // this dial hangs
				if failedDuring := p.lastDialFailed(server); failedBefore != row.wantFailed || failedDuring != row.wantFailed || waited != row.wantWait {
					t.Errorf("failed before the next dial: %t, and during it: %t; the call has waited %s", failedBefore, failedDuring, waited)
				}
			})
		})
	}
}

package servertest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
)

// This file runs calls in the background, for tests of blocking queries. Use it inside synctest.Test.

// Answer is the result of a query that runs in the background.
type Answer[Reply any] struct {
	Reply Reply
	Err   error
	After time.Duration // how long the call took
}

// Ask starts a call in the background. It returns when the call has ended or is blocked.
func Ask[Reply any](ctx context.Context, e *server.Methods, method string, args any) <-chan Answer[Reply] {
	ch := make(chan Answer[Reply], 1)
	start := time.Now()
	go func() {
		var a Answer[Reply]
		a.Err = e.Call(ctx, method, args, &a.Reply)
		a.After = time.Since(start)
		ch <- a
	}()
	synctest.Wait()
	return ch
}

// Still fails the test unless the call is still blocked. reason says why it should be.
func Still[Reply any](t *testing.T, ch <-chan Answer[Reply], reason string) {
	t.Helper()
	synctest.Wait()
	select {
	case a := <-ch:
		t.Fatalf("returned (%+v), though %s", a, reason)
	default:
	}
}

// Now returns the result of a call. It fails the test if the call has not returned. reason says why it should have.
func Now[Reply any](t *testing.T, ch <-chan Answer[Reply], reason string) Answer[Reply] {
	t.Helper()
	synctest.Wait()
	select {
	case a := <-ch:
		return a
	default:
		t.Fatalf("still waits, though %s", reason)
		panic("unreachable")
	}
}

package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// Await is Poll, and ends the test if that fails.
func Await(t testing.TB, what string, ok func() error) {
	t.Helper()
	Must(t, Poll(what, ok))
}

// WantLog waits for a line after mark that matches expr.
func WantLog(t testing.TB, a *Agent, mark int, expr string) {
	t.Helper()
	if _, err := a.Log().Wait(mark, expr); err != nil {
		t.Errorf("%s: %v", a.Name, err)
	}
}

// WantMatch checks text against an expression.
func WantMatch(t testing.TB, what, text, expr string) {
	t.Helper()
	if !regexp.MustCompile(expr).MatchString(text) {
		t.Errorf("%s is %q, want something like %q", what, text, expr)
	}
}

// AwaitRefusal waits until a's call to a server is refused, and returns the reason.
func AwaitRefusal(t testing.TB, a *Agent) string {
	t.Helper()
	var reason string
	Await(t, a.Name+"'s RPC to be refused", func() error {
		err := a.RPC()
		status, ok := errors.AsType[*StatusError](err)
		if !ok {
			return fmt.Errorf("it was not: %v", err)
		}
		reason = status.Body
		if regexp.MustCompile(`(?i)no known .*servers`).MatchString(reason) {
			return errors.New(reason) // it has not met the server yet
		}
		return nil
	})
	return reason
}

// AwaitIdentity waits until a server that began without data has the state of a cluster, and has noted which one that is.
func AwaitIdentity(t *testing.T, s *Agent) {
	t.Helper()
	Await(t, s.Name+" to note its cluster", func() error { _, err := os.Stat(filepath.Join(s.DataDir(), "raft", "cluster")); return err })
}

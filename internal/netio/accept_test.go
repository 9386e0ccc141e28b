package netio_test

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/netio"
)

// scripted is a listener whose Accept returns the errors in turn, and repeats the last one. nil stands for a connection.
type scripted struct {
	net.Listener
	errs []error
}

func (l *scripted) Accept() (net.Conn, error) {
	err := l.errs[0]
	if len(l.errs) > 1 {
		l.errs = l.errs[1:]
	}
	if err != nil {
		return nil, err
	}
	return &net.TCPConn{}, nil
}

func TestAccept(t *testing.T) {
	for name, c := range map[string]struct {
		accepts  []error
		want     error
		reported int
	}{
		"a connection":           {accepts: []error{nil}},
		"failures that pass":     {accepts: []error{syscall.EMFILE, syscall.ECONNABORTED, nil}, reported: 2},
		"a closed listener":      {accepts: []error{syscall.EMFILE, net.ErrClosed}, want: net.ErrClosed, reported: 1},
		"failures until the end": {accepts: []error{syscall.EMFILE}, want: syscall.EMFILE, reported: 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 950*time.Millisecond)
				defer cancel()
				reported := 0
				conn, err := netio.Accept(ctx, &scripted{errs: c.accepts}, func(error) { reported++ })
				if !errors.Is(err, c.want) || (conn == nil) != (c.want != nil) || reported != c.reported {
					t.Errorf("Next = %v, %v after %d reports, want the error %v after %d", conn, err, reported, c.want, c.reported)
				}
			})
		})
	}
}

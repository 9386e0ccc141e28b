package socket

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/tlsutil"
)

// A path that drops large packets lets the connection open, and loses the first message of the handshake.
func TestAdviceForAHandshakeWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		serverWaits, callerWaits, callerIsLate time.Duration
		want, not                              string
	}{
		"the server gives up":           {5 * time.Second, time.Minute, 0, "MTU", "cert_file"},
		"the caller gives up":           {time.Minute, 10 * time.Second, 0, "MTU", "cert_file"},
		"the caller gives up early":     {time.Minute, time.Second, 0, "MTU", "cert_file"},
		"the server has no certificate": {time.Millisecond, time.Minute, 0, "cert_file", "MTU"},
		"the caller is overloaded":      {5 * time.Second, time.Minute, 4 * time.Second, "in time", "cert_file"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				defer near.Close()
				go func() {
					far.SetDeadline(time.Now().Add(tc.serverWaits))
					io.Copy(io.Discard, far)
					far.Close()
				}()
				ctx, cancel := context.WithTimeout(t.Context(), tc.callerWaits)
				defer cancel()
				dialled := time.Now()
				time.Sleep(tc.callerIsLate)
				err := ClientHandshake(ctx, tls.Client(near, &tls.Config{ServerName: "server.dc1.consul"}), dialled)
				advice := (*tlsutil.Configurator)(nil).Diagnose(err, tlsutil.Outgoing).String()
				if !strings.Contains(advice, tc.want) || strings.Contains(advice, tc.not) {
					t.Errorf("the advice is %q", advice)
				}
			})
		})
	}
}

package login

import (
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/rpc/wire"
)

// heldRequests is a transport that counts requests, and fails them once release is closed.
type heldRequests struct {
	count   atomic.Int32
	release chan struct{}
}

func (h *heldRequests) RoundTrip(*http.Request) (*http.Response, error) {
	h.count.Add(1)
	<-h.release
	return nil, io.EOF
}

func TestTokenReviewsWaitTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config := map[string]any{"Host": "https://kubernetes.invalid", "ServiceAccountJWT": "a.b.c"}
		m, err := New(&wire.ACLAuthMethod{Name: "pods", Type: "kubernetes", Config: config})
		if err != nil {
			t.Fatal(err)
		}
		held := &heldRequests{release: make(chan struct{})}
		m.source.(*kubernetes).client.Transport = held
		const logins = 3 * maxReviews
		var running sync.WaitGroup
		for range logins {
			running.Go(func() { m.Verify(t.Context(), "a.b.c") })
		}
		synctest.Wait()
		if n := held.count.Load(); n != maxReviews {
			t.Errorf("%d reviews at once, want %d", n, maxReviews)
		}
		close(held.release)
		running.Wait()
		if n := held.count.Load(); n != logins {
			t.Errorf("%d of %d logins were reviewed", n, logins)
		}
	})
}

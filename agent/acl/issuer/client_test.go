package issuer

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/oauth2"
)

type answersAtOnce struct{}

func (answersAtOnce) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func TestRequestsToTheIssuerAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const address = "https://issuer.invalid"
		ctx, err := clientContext("URL", address, "CA", "")
		if err != nil {
			t.Fatal(err)
		}
		client := ctx.Value(oauth2.HTTPClient).(*http.Client)
		client.Transport.(*rateLimited).RoundTripper = answersAtOnce{}
		for _, permitted := range []int{requestBurst, 1, 1} {
			for i := range permitted + 1 {
				resp, err := client.Get(address)
				if err == nil {
					resp.Body.Close()
				}
				if errors.Is(err, errAskedOften) != (i == permitted) {
					t.Errorf("request %d, where %d are permitted: %v", i+1, permitted, err)
				}
			}
			time.Sleep(requestInterval)
		}
	})
}

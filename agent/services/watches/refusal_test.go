package watches

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"
)

// busyAgent refuses all blocking queries. It gets an event every minute, and keeps only the last one.
type busyAgent struct {
	started  time.Time
	requests int
}

func (a *busyAgent) RoundTrip(r *http.Request) (*http.Response, error) {
	a.requests++
	w := httptest.NewRecorder()
	if r.URL.Query().Has("index") {
		http.Error(w, "too many connections for another blocking query", http.StatusTooManyRequests)
		return w.Result(), nil
	}
	number := 1 + uint64(time.Since(a.started)/time.Minute)
	event := api.UserEvent{ID: fmt.Sprintf("00000000-0000-0000-0000-%012d", number), LTime: number}
	w.Header().Set("X-Consul-Index", strconv.FormatUint(new(api.Event).IDToIndex(event.ID), 10))
	err := json.NewEncoder(w).Encode([]api.UserEvent{event})
	return w.Result(), err
}

func TestEventWatchPollsABusyAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		agent := &busyAgent{started: time.Now()}
		c, err := api.NewClient(&api.Config{HttpClient: &http.Client{Transport: agent}})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 150*time.Second)
		defer cancel()
		var seen []uint64
		err = NewLoop(Query{Type: "event"}, c, func(error, time.Duration) {}).Run(ctx, func(_ Version, data []byte) error {
			var events []api.UserEvent
			err := json.Unmarshal(data, &events)
			for _, e := range events {
				seen = append(seen, e.LTime)
			}
			return err
		})
		if err != nil || !slices.Equal(seen, []uint64{1, 2, 3}) || agent.requests > 70 {
			t.Errorf("the handler got the events %v from %d requests; error: %v", seen, agent.requests, err)
		}
	})
}

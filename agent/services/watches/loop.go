package watches

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/internal/sleep"
)

const (
	firstRetry = 5 * time.Second
	maxRetry   = 180 * time.Second
)

// backoff returns how long to wait after a number of failures in a row. The wait grows with the square of that number,
// up to maxRetry.
func backoff(failures int) time.Duration {
	const enough = 1000 // far above the cap, and far below a number whose square overflows
	n := time.Duration(min(failures, enough))
	return min(firstRetry*n*n, maxRetry)
}

// Loop repeats a blocking query and reports changes.
//
// Lictor does not use the loop of the client library (package watch). After each error, that loop runs a handler
// again for unchanged data, and gives it old events a second time. That loop's backoff also overflows during a long outage.
type Loop struct {
	read      func(ctx context.Context, knownVersion Version) (any, Version, error) // see Query.Read
	unordered bool                                                                  // a lower index may belong to newer data, as with events
	failed    func(err error, wait time.Duration)
}

// NewLoop returns a Loop that reads q with c. The Loop calls onFailure after each failed query, before it waits and tries again.
func NewLoop(q Query, c *api.Client, onFailure func(err error, wait time.Duration)) *Loop {
	return &Loop{
		read: func(ctx context.Context, knownVersion Version) (any, Version, error) {
			return q.Read(ctx, c, knownVersion)
		},
		unordered: Kinds[q.Type].unordered,
		failed:    onFailure,
	}
}

// Run calls onChange with the current data as a line of JSON, and again after each change. It returns nil when ctx ends, or the
// error of onChange.
func (l *Loop) Run(ctx context.Context, onChange func(version Version, data []byte) error) error {
	var knownVersion Version
	var reported []byte // the data of the last call of onChange; nil before the first call
	failures := 0
	for ctx.Err() == nil {
		data, version, err := l.read(ctx, knownVersion)
		if ctx.Err() != nil {
			break
		}
		if err != nil {
			if !l.unordered {
				knownVersion = Version{} // the servers may come back with an older state
			}
			failures++
			wait := backoff(failures)
			l.failed(err, wait)
			sleep.For(ctx, wait) // the loop sees that ctx has ended
			continue
		}
		failures = 0
		// A query for events (l.unordered) returns only the new events. If the version is the same, there are none to report. Other
		// data is compared below even if the version is the same, because the rights of the token may have changed.
		noNewEvents := reported != nil && version == knownVersion && l.unordered
		if noNewEvents {
			continue
		}
		if version.Index < knownVersion.Index && !l.unordered {
			knownVersion = Version{} // an old snapshot was restored: start again
		} else {
			knownVersion = version
		}
		text, err := json.Marshal(data)
		if err != nil {
			return err
		}
		if bytes.Equal(text, reported) {
			continue
		}
		reported = text
		if err := onChange(version, append(slices.Clip(text), '\n')); err != nil {
			return err
		}
	}
	return nil
}

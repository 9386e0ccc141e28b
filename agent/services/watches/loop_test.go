package watches

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatchRetriesAndBeginsAnew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type answer struct {
			data  any
			index uint64
			err   error
		}
		answers := []answer{
			{"a", 5, nil}, {"a", 5, nil}, {"a", 6, nil}, // the same, and the same with another index
			{err: errors.New("1")}, {err: errors.New("2")}, {err: errors.New("3")},
			{"b", 9, nil}, {"c", 2, nil}, {"d", 3, nil},
		}
		for range 7 {
			answers = append(answers, answer{err: errors.New("again")})
		}
		var asked []uint64
		var waits []time.Duration
		var seen []string
		ctx, cancel := context.WithCancel(t.Context())
		w := &Loop{
			read: func(_ context.Context, known Version) (any, Version, error) {
				asked = append(asked, known.Index)
				if len(answers) == 0 {
					cancel()
					return nil, Version{}, ctx.Err()
				}
				a := answers[0]
				answers = answers[1:]
				return a.data, Version{Index: a.index}, a.err
			},
			failed: func(_ error, wait time.Duration) { waits = append(waits, wait/time.Second) },
		}
		began := time.Now()
		err := w.Run(ctx, func(version Version, data []byte) error {
			seen = append(seen, fmt.Sprintf("%s %s", version, data))
			return nil
		})
		if err != nil {
			t.Error(err)
		}
		if want := []string{"5 \"a\"\n", "9 \"b\"\n", "2 \"c\"\n", "3 \"d\"\n"}; !slices.Equal(seen, want) {
			t.Errorf("seen %q, want %q", seen, want)
		}
		if want := []uint64{0, 5, 5, 6, 0, 0, 0, 9, 0}; !slices.Equal(asked[:len(want)], want) {
			t.Errorf("asked for %v, want %v", asked, want)
		}
		if want := []time.Duration{5, 20, 45, 5, 20, 45, 80, 125, 180, 180}; !slices.Equal(waits, want) {
			t.Errorf("waited %v, want %v", waits, want)
		}
		if d := time.Since(began); d != 705*time.Second {
			t.Errorf("it took %s", d)
		}
	})
}

func TestWatchEndsWithItsHandler(t *testing.T) {
	w := &Loop{read: func(context.Context, Version) (any, Version, error) { return "a", Version{Index: 5}, nil }}
	boom := errors.New("boom")
	if err := w.Run(t.Context(), func(Version, []byte) error { return boom }); !errors.Is(err, boom) {
		t.Error(err)
	}
}

func TestWatchBackoffIsCapped(t *testing.T) {
	for _, failures := range []int{6, 7, 1000, 43_000, 1 << 30, math.MaxInt} { // 5s times the square of 43,000 overflows
		if got := backoff(failures); got != maxRetry {
			t.Errorf("after %d failures, the wait is %s", failures, got)
		}
	}
}

// Other rights give other data with the same index. For events, the same index means that there is no new one.
func TestAnswersEndInAWatchWithTheSameIndex(t *testing.T) {
	for kind, want := range map[string]int{"nodes": 2, "event": 1} {
		answers := [][]string{{"a"}, {}, {}}
		ctx, cancel := context.WithCancel(t.Context())
		w := NewLoop(Query{Type: kind}, nil, nil)
		w.read = func(context.Context, Version) (any, Version, error) {
			if len(answers) == 0 {
				cancel()
				return nil, Version{}, ctx.Err()
			}
			data := answers[0]
			answers = answers[1:]
			return data, Version{Index: 5}, nil
		}
		runs := 0
		if err := w.Run(ctx, func(Version, []byte) error { runs++; return nil }); err != nil || runs != want {
			t.Errorf("%s: the handler ran %d times, want %d; error: %v", kind, runs, want, err)
		}
	}
}

// After an outage, the servers may be new ones with the state of a backup. A watch does not wait for them to reach its index, and
// does not report unchanged data. A watch of events keeps its index, which says which events are new.
func TestWatchAfterAnOutage(t *testing.T) {
	for name, kind := range Kinds {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w := NewLoop(Query{Type: name}, nil, func(error, time.Duration) {})
			reads, runs := 0, 0
			w.read = func(_ context.Context, known Version) (any, Version, error) {
				switch reads++; reads {
				case 2:
					return nil, Version{}, errors.New("no servers")
				case 3:
					if blocks := known != (Version{}); blocks != kind.unordered {
						t.Errorf("%s: the query after the outage has the index %s", name, known)
					}
				case 4:
					cancel()
				}
				return "a", Version{Index: 9}, nil
			}
			if err := w.Run(ctx, func(Version, []byte) error { runs++; return nil }); err != nil || runs != 1 {
				t.Errorf("%s: the handler ran %d times; error: %v", name, runs, err)
			}
		})
	}
}

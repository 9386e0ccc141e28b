package random_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

var record = flag.Bool("record", false, "let Consul write the histories in testdata again")

const (
	recordedRelease             = "1.7.3" // the release of Consul that has written the files
	recordings, recordingLength = 4, 50
)

// TestRecordedHistories replays histories from testdata, so it needs no Consul. To record all files again:
//
//	LICTOR_TEST_CONSUL=/path/to/consul go test ./test/consul/random -run TestRecorded -record
func TestRecordedHistories(t *testing.T) {
	t.Parallel()
	h := newRecordedHistories(t)
	h.each(t, recordings, func(t *testing.T, round int) {
		h.replayFile(t, "history", round, ttlTimers, func(a *author) { a.improvise(recordingLength) })
	})
	h.needVariety(t)
}

// TestRecordedReaper replays the histories with deregister_critical_service_after. Each program needs almost two minutes for them.
func TestRecordedReaper(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	h := newRecordedHistories(t)
	plots := []func(*author){(*author).outlastReaper, (*author).outlastReaperWithReload}
	h.each(t, len(plots), func(t *testing.T, round int) { h.replayFile(t, "reaper", round, reaperTimers, plots[round-1]) })
	h.logCounts(t)
	if h.counts[reaped] == 0 && !t.Failed() && *only == 0 {
		t.Errorf("no history has this: %s", reaped)
	}
}

func newRecordedHistories(t *testing.T) *histories {
	if !*record {
		return newHistories(t, consul.Release{Version: recordedRelease})
	}
	release := consul.Find(t)
	if release.Version != recordedRelease {
		t.Fatalf("this is Consul %s: change recordedRelease", release.Version)
	}
	return newHistories(t, release)
}

// replayFile replays a history from testdata. With -record, it first writes the file from plot.
func (h *histories) replayFile(t *testing.T, name string, round int, timers []time.Duration, plot func(*author)) {
	file := fmt.Sprintf("testdata/%s-%d.jsonl", name, round)
	if *record {
		saveSteps(t, file, h.write(t, round, timers, plot).Steps)
	}
	h.replay(t, history{Name: file, Timers: timers, Steps: loadSteps(t, file)})
}

// saveSteps writes one step on each line.
func saveSteps(t *testing.T, file string, steps []step) {
	var lines bytes.Buffer
	e := json.NewEncoder(&lines)
	e.SetEscapeHTML(false)
	for _, s := range steps {
		harness.Must(t, e.Encode(s))
	}
	harness.Must(t, os.WriteFile(file, lines.Bytes(), 0o644))
}

func loadSteps(t *testing.T, file string) (steps []step) {
	lines, err := os.ReadFile(file)
	harness.Must(t, err)
	for line := range bytes.Lines(lines) {
		var s step
		harness.Must(t, json.Unmarshal(line, &s))
		steps = append(steps, s)
	}
	return steps
}

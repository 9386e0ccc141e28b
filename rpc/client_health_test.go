package rpc

import (
	"io"
	"os"
	"testing"
	"time"
)

// Each event changes only its part of a server's health.
func TestServerHealth(t *testing.T) {
	t.Parallel()
	a, b := Target{Addr: "a"}, Target{Addr: "b"}
	const rtt = time.Second
	slow, stall := io.EOF, errLateRequest
	for name, row := range map[string]struct {
		event func(*healthTable)
		want  serverHealth
	}{
		"it answers":          {func(h *healthTable) { h.noteAnswer(a) }, serverHealth{false, slow, nil, rtt, true}},
		"another one answers": {func(h *healthTable) { h.noteAnswer(b) }, serverHealth{true, slow, nil, rtt, true}},
		"a faster ping":       {func(h *healthTable) { h.notePing(a, rtt/2) }, serverHealth{true, slow, stall, rtt / 2, true}},
		"a slower ping":       {func(h *healthTable) { h.notePing(a, 2*rtt) }, serverHealth{true, slow, stall, rtt, true}},
		"a dial succeeds":     {func(h *healthTable) { h.noteDial(a, time.Minute, nil) }, serverHealth{true, nil, stall, rtt, false}},
		"a dial fails fast":   {func(h *healthTable) { h.noteDial(a, 0, io.EOF) }, serverHealth{true, nil, stall, rtt, true}},
		"a timeout":           {func(h *healthTable) { h.noteFailure(a, os.ErrDeadlineExceeded, 0) }, serverHealth{true, slow, stall, rtt, true}},
		"a refusal":           {func(h *healthTable) { h.noteFailure(a, io.EOF, 0) }, serverHealth{true, slow, nil, rtt, true}},
		"gossip drops it":     {func(h *healthTable) { h.noteDropped(a) }, serverHealth{false, slow, stall, 0, true}},
		"it is gone for good": {func(h *healthTable) { h.noteDropped(a); h.forgetDials(nil); h.noteAnswer(b) }, serverHealth{}},
	} {
		var h healthTable
		h.setSilent(a, true)
		h.noteDial(a, time.Minute, slow)
		h.noteFailure(a, stall, 0)
		h.noteFailure(b, stall, 0)
		h.notePing(a, rtt)
		row.event(&h)
		got, isKept := h.servers[a.key()]
		if got != row.want || isKept == (got == serverHealth{}) || h.seemsOverloaded() != (got.stall != nil) {
			t.Errorf("%s: %+v with %d stalls (kept: %t), want %+v", name, got, h.numStalled, isKept, row.want)
		}
	}
}

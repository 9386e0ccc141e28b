package handler

import (
	"bytes"
	"encoding/json"

	"lictor/agent/services/checks"
	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

// Some bodies carry the outputs of health checks. If such a body is too large, the outputs are shortened before the limit of the route
// applies, so that the status of the checks is not lost.

// fitOutputs shortens the outputs of checks in a body that exceeds route.MaxAfterCut. It returns an error if the body is still too
// large. On routes without that limit, it returns the body unchanged.
func fitOutputs(body []byte, route *Route) ([]byte, error) {
	maxSize := route.MaxAfterCut
	if maxSize <= 0 || int64(len(body)) <= maxSize {
		return body, nil
	}
	shortened := cutOutputs(body)
	if int64(len(shortened)) > maxSize {
		return nil, tooLarge(int64(len(body)), route)
	}
	return shortened, nil
}

// cutNoteSize is the room, in bytes, for the note "Captured N of M bytes" with which a shortened output begins.
const cutNoteSize = 64

// LimitOutputs shortens the outputs of checks that a caller writes to the catalog to maxSize bytes, as the agent does for its own checks.
// An output that was shortened before stays as it is, because callers send back what they have read.
func LimitOutputs(maxSize int, healthChecks ...*wire.HealthCheck) {
	for _, c := range healthChecks {
		if c == nil {
			continue
		}
		noteSize := min(script.CutAt(c.Output), cutNoteSize) // 0 if the output was never shortened
		if len(c.Output)-noteSize > maxSize {
			c.Output = script.Clip(c.Output, maxSize)
		}
	}
}

// keptOutput is how much cutOutputs keeps of an output. Together with the note about the cut, it is the size that agents keep by
// default.
const keptOutput = checks.DefaultMaxOutput - cutNoteSize

// cutOutputs shortens the outputs of checks in a JSON body. Otherwise a body with a very long output would be refused, and the
// check's status would be lost.
func cutOutputs(b []byte) []byte {
	var out []byte
	copied := 0       // out has the content of b up to this offset
	isOutput := false // the last string was the field name "output"
	// Each round finds the next JSON string, b[begin:end]. A string before a colon is the name of a field.
	for i := 0; i < len(b); i++ {
		if b[i] != '"' {
			continue
		}
		begin := i
		for i++; i < len(b) && b[i] != '"'; i++ {
			if b[i] == '\\' {
				i++
			}
		}
		end := min(i+1, len(b))
		if bytes.HasPrefix(bytes.TrimLeft(b[end:], " \t\r\n"), []byte(":")) {
			isOutput = bytes.EqualFold(b[begin:end], []byte(`"output"`))
			continue
		}
		var text string
		if isOutput && end-begin > checks.DefaultMaxOutput && json.Unmarshal(b[begin:end], &text) == nil {
			short, _ := json.Marshal(script.Clip(text, keptOutput)) // a string cannot fail
			out = append(append(out, b[copied:begin]...), short...)
			copied = end
		}
		isOutput = false
	}
	return append(out, b[copied:]...)
}

package wire_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// stringSteps is a text that notes how much was in a buffer before a step.
type stringSteps struct {
	steps       []string
	mostPending int
}

func (s *stringSteps) Steps() int { return len(s.steps) }

func (s *stringSteps) AppendStep(b []byte, i int) []byte {
	s.mostPending = max(s.mostPending, len(b))
	return append(b, s.steps[i]...)
}

// JSON arrives whole, also through a server that forwards it. Its sender never holds many large items at once.
func TestJSONOnTheWire(t *testing.T) {
	t.Parallel()
	send := func(sent *wire.QueryMeta) *wire.QueryMeta {
		var b []byte
		var received wire.QueryMeta
		if err := codec.NewEncoderBytes(&b, msgpack()).Encode(sent); err != nil {
			t.Fatal(err)
		}
		if err := codec.NewDecoderBytes(b, msgpack()).Decode(&received); err != nil {
			t.Fatal(err)
		}
		return &received
	}
	small := func(n int) []string { return slices.Repeat([]string{"a", "\xffb"}, n) }
	large := slices.Repeat([]string{strings.Repeat("x", 600<<10)}, 5)
	for _, steps := range [][]string{{"a"}, small(16), small(17), small(500), large, slices.Concat(small(31), large, small(20))} {
		text := &stringSteps{steps: steps}
		got := send(send(&wire.QueryMeta{Index: 7, JSON: &wire.JSON{Text: text}}))
		if got.Index != 7 || string(got.JSON.Body) != strings.Join(steps, "") {
			t.Errorf("%d steps: index %d, %.50q", len(steps), got.Index, got.JSON.Body)
		}
		if text.mostPending > 1<<20 {
			t.Errorf("%d steps: a step was added to %d bytes", len(steps), text.mostPending)
		}
	}
}

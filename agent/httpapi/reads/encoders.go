package reads

import (
	"runtime"

	"lictor/internal/apijson"
)

// SmallWeight is the largest weight of an answer that is encoded at once. See apijson.Document.Weight.
const SmallWeight = 64

// Encoders encodes answers, and limits how many large ones are encoded at the same time. Small answers do not wait.
type Encoders chan struct{}

// NewEncoders returns Encoders that permit two large encodings for each processor.
func NewEncoders() Encoders { return make(Encoders, 2*runtime.GOMAXPROCS(0)) }

// run calls fill, which encodes an answer of this weight, as soon as the limit permits it.
func (e Encoders) run(weight int, fill func()) {
	if weight <= SmallWeight {
		fill()
		return
	}
	e <- struct{}{}
	defer func() { <-e }()
	fill()
}

// Encode returns the answer with a document. maxResponse is limits.max_response_size: see apijson.Document.Encode.
func (e Encoders) Encode(d *apijson.Document, maxResponse int) (_ *Answer, err error) {
	answer := &Answer{FoundNothing: d.IsEmpty()}
	var size int
	e.run(d.Weight, func() { answer.Body, size, err = d.Encode(maxResponse) })
	if answer.Body == nil {
		answer.Write, answer.WriteSize = d.Write, size
	}
	return answer, err
}

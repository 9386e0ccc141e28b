package verification

import (
	"context"
	"time"
)

// Round is the result of CompareOnce.
type Round struct {
	Compared int
	Took     time.Duration
}

// CompareOnce runs one round, and reports its result without waiting for a second one.
func (v *Verifier) CompareOnce(ctx context.Context) Round {
	r := v.compare(ctx)
	v.report(r, r.difference())
	return Round{len(r.compared), r.took()}
}

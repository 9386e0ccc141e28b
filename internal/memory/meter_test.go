package memory

import "testing"

// The figures are from a server that answered large reads during a restore.
func TestGarbageOfOtherWorkDoesNotEndAJob(t *testing.T) {
	m := &Meter{limit: 387 << 20, slack: 3 << 20, largestStep: 48 << 20}
	if !m.fits(usage{inUse: 323 << 20, kept: 321 << 20, recent: 65 << 20}) {
		t.Error("objects count although no collection has found them alive")
	}
	if m.fits(usage{inUse: 323 << 20, kept: 321 << 20}) {
		t.Error("objects that are alive do not count")
	}
}

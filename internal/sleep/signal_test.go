package sleep

import "testing"

func TestSignalWakesOnlyEarlierCallers(t *testing.T) {
	var s Signal
	before := s.Next()
	if s.Next() != before {
		t.Error("two callers get different channels for the same event")
	}
	s.Raise()
	select {
	case <-before:
	default:
		t.Error("Raise has not closed the channel")
	}
	if n := testing.AllocsPerRun(10, s.Raise); n != 0 {
		t.Errorf("Raise allocates %v times", n)
	}
	select {
	case <-s.Next():
		t.Error("a caller is woken by an earlier event")
	default:
	}
}

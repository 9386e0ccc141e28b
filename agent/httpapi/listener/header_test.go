package listener

import (
	"testing"

	"lictor/rpc"
)

// Headers that are not complete yet count as memory, until their handler begins or the client hangs up.
func TestUnfinishedHeadersAreCounted(t *testing.T) {
	budget := rpc.NewBudget(64<<20, 64<<20) // the smallest that an agent has
	client := (&Group{cfg: Config{Memory: budget}}).newHeaderMeter
	first, second, small := client(), client(), client()
	if err := first.add(900 << 10); err != nil {
		t.Fatal(err)
	}
	if second.add(900<<10) == nil {
		t.Error("two clients use more memory than there is")
	}
	if err := small.add(freeHeader); err != nil {
		t.Errorf("a header of the usual size is refused: %v", err)
	}
	first.addHandlers(1)
	if err := first.add(1 << 30); err != nil {
		t.Errorf("the body is counted as a header: %v", err)
	}
	if second.add(1) == nil {
		t.Error("a connection goes on after it has lost bytes")
	}
	if err := client().add(900 << 10); err != nil {
		t.Errorf("the memory is not free again: %v", err)
	}
}

// Package advice tests advice by following it. Advice is a message that tells an operator what to type or write.
//
// TestAdviceIsListed finds these messages in the source. Each one about keys, certificates, joining and tokens has a line in a file in
// testdata: the name of a test, a tab, and a part of the message (or ^all of it$). That test causes the situation, sees the message,
// does what it says, and checks that the problem is gone. It may be in any package. Instead of a test, a line can have "-" if no test
// follows the advice yet, or "none" if the message only looks like advice about these subjects.
//
// To see all advice, and how much of it is followed:
//
//	go test -tags lint ./test/advice -run '^TestAdviceIsListed$' -v
package advice

import (
	"os"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	harness.Parallel(5) // most tests wait for timers, such as the patience of a member
	os.Exit(harness.Main(m))
}

package harness

import (
	"fmt"
	"os"
	"runtime"
	"testing"

	"lictor/test/harness/launch"
)

// PeakMemory returns the most resident memory that an agent has had, in bytes. It returns 0 on other systems than Linux, and under the race
// detector, which takes several times the agent's own memory.
func PeakMemory(t testing.TB, a *Agent) (bytes int64) {
	t.Helper()
	if runtime.GOOS != "linux" || Race {
		return 0
	}
	bytes, err := launch.Memory(a.Pid(), "VmHWM")
	Must(t, err)
	return bytes
}

// ResetPeakMemory makes PeakMemory begin again at the memory that the agent has now.
func ResetPeakMemory(t testing.TB, a *Agent) {
	t.Helper()
	if runtime.GOOS == "linux" {
		Must(t, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", a.Pid()), []byte("5"), 0))
	}
}

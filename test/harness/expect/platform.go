package expect

import (
	"runtime"
	"testing"
)

// Supported ends the test if it could not get something that each Linux has, such as a symbolic link or the address 127.0.0.2.
// Other systems may lack it, and skip the test. On Linux the test fails, because the error has another cause.
func Supported(t testing.TB, err error) {
	t.Helper()
	switch {
	case err == nil:
	case runtime.GOOS == "linux":
		t.Fatal(err)
	default:
		t.Skip(err)
	}
}

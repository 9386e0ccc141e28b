package harness

import (
	"os"
	"path/filepath"
	"testing"
)

// FillDisk writes a file into dir until its disk is full, and returns its name.
func FillDisk(t testing.TB, dir string) string {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(dir, "of-somebody-else"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	Must(t, err)
	defer f.Close()
	for block := make([]byte, 64<<10); err == nil; {
		_, err = f.Write(block)
	}
	return f.Name()
}

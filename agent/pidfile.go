package agent

import (
	"fmt"
	"os"
	"strconv"

	"lictor/atomicfile"
)

func writePidFile(path string) error {
	if path == "" {
		return nil
	}
	// Other users may read the file. Write does not follow a symlink at path.
	if err := atomicfile.Write(path, []byte(pidLine()), 0o644); err != nil {
		return fmt.Errorf("pid_file: %w", err)
	}
	return nil
}

// removePidFile removes the file if it is still that of this process.
func removePidFile(path string) {
	if b, err := os.ReadFile(path); err == nil && string(b) == pidLine() {
		os.Remove(path)
	}
}

func pidLine() string { return strconv.Itoa(os.Getpid()) + "\n" }

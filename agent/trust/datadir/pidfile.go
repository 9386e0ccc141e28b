package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"lictor/internal/atomicfile"
)

// WritePidFile writes the PID of this process to path, unless path is "". path may be a file, a pipe or a device.
func WritePidFile(path string) error {
	if path == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("pid_file: %w", err)
	}
	var err error
	if isPipeOrDevice(path) {
		err = writePidInto(path)
	} else {
		// Other users may read the file. If path is a symlink, the link is replaced and not followed.
		err = atomicfile.WritePrepared(path, []byte(pidLine()), 0o644)
	}
	if err != nil {
		return fmt.Errorf("pid_file: %w", err)
	}
	return nil
}

// isPipeOrDevice reports whether path must be written in place and not replaced. A symlink counts only if it is in /dev
// or /dev/fd, such as /dev/stdout.
func isPipeOrDevice(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		dir := filepath.Dir(path)
		return dir == "/dev" || dir == "/dev/fd"
	}
	return info.Mode()&(fs.ModeNamedPipe|fs.ModeCharDevice) != 0
}

// writePidInto fails if path is a pipe without a reader.
func writePidInto(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(pidLine())
	return errors.Join(err, f.Close())
}

// RemovePidFile removes the file if it still has the PID of this process. It empties a file that cannot be removed, so that no
// script signals the next process with this PID.
func RemovePidFile(path string) {
	if isPipeOrDevice(path) {
		return
	}
	if b, err := os.ReadFile(path); err == nil && string(b) == pidLine() {
		if os.Remove(path) != nil {
			_ = atomicfile.WritePrepared(path, nil, 0o644)
		}
	}
}

func pidLine() string { return strconv.Itoa(os.Getpid()) + "\n" }

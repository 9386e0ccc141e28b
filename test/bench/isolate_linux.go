package main

import (
	"fmt"
	"syscall"

	"lictor/test/harness/isolated"
)

// isolate starts this program again in new namespaces, and calls run there. The kernel ends all agents when that process ends.
func isolate(run func() error) error {
	if !isolated.Inside() {
		return isolated.Rerun()
	}
	// Go raises its own limit of open files, but passes the limit on only if the program sets it. Consul 1.7 does not raise it.
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return fmt.Errorf("read the limit of open files: %w", err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return fmt.Errorf("set the limit of open files: %w", err)
	}
	return run()
}

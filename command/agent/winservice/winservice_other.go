//go:build !windows

// Package winservice lets the service manager of Windows start and stop this process.
package winservice

import "os"

// Run calls run and returns its exit status. On Windows, run may get a channel with the requests
// of the service manager. Here it always gets nil.
func Run(run func(requests <-chan os.Signal) int) (int, error) { return run(nil), nil }

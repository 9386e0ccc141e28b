//go:build !linux

package container

import (
	"fmt"
	"os"
)

// Enter fails, because the image is for Linux.
func Enter([]string, func(string) bool) int {
	fmt.Fprintln(os.Stderr, entryPoint+" works only on Linux")
	return 1
}

// WithReaper returns the result of main.
func WithReaper(main func() int) int { return main() }

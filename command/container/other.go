//go:build !linux

package container

import "errors"

func enter(image, []string, func(string) bool) int {
	return fail(1, errors.New("the entry point works only on Linux"))
}

// WithReaper returns the result of main.
func WithReaper(main func() int) int { return main() }

// Package container has what the program does only in a container: it is the entry point of the image lictor-consul, and it
// reaps orphans if it is process 1.
//
// The entry point is this program under the name docker-entrypoint.sh, which Compose files for Consul's image use. It is not a
// script, because the image has no shell. It makes a plan from its arguments and its environment (plan.go), and then carries it
// out (enter_linux.go).
package container

import (
	"os"
	"path/filepath"
)

// IsEntryPoint reports whether this program was called as the entry point of the image.
func IsEntryPoint() bool { return filepath.Base(os.Args[0]) == entryPoint }

const entryPoint = "docker-entrypoint.sh"

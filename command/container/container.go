// Package container has what the program does only in a container: it is the entry point of the image lictor-consul, and it
// reaps orphans if it is process 1.
//
// The entry point is this program under the name docker-entrypoint.sh, which Compose files for Consul's image use. It is not a
// script, because the image has no shell. It makes a plan from its arguments and its environment (plan.go), and then carries it
// out (enter_linux.go).
package container

import (
	"fmt"
	"os"
	"path/filepath"
)

// StandIn does the work of another program, if this one was called by the name of one that the image lacks. isCommand reports
// whether a word may follow the name of this program.
func StandIn(args []string, isCommand func(word string) bool) (status int, isStandIn bool) {
	switch filepath.Base(os.Args[0]) {
	case "docker-entrypoint.sh":
		return enter(args, isCommand), true
	case "ip":
		return ipRoute(args), true
	}
	return 0, false
}

const moreProgramsAdvice = "For sh, curl, wget and others, build an image with Lictor's Containerfile"

func fail(status int, err error) int {
	fmt.Fprintln(os.Stderr, "==>", err)
	return status
}

// Package container has what the program does only in a container: it is the entry point of both images, and it
// reaps orphans if it is process 1.
//
// The entry point is this program under another name, which tells it the image that it runs in (images.go). It is not a script,
// because the images have no shell. It makes a plan from its arguments and its environment (plan.go), and then carries it out
// (enter_linux.go).
package container

import (
	"fmt"
	"os"
	"path/filepath"
)

// StandIn does the work of another program, if this one was called by the name of one that the image lacks. isCommand reports
// whether a word may follow the name of this program.
func StandIn(args []string, isCommand func(word string) bool) (status int, isStandIn bool) {
	name := filepath.Base(os.Args[0])
	if img, isEntryPoint := images[name]; isEntryPoint {
		return enter(img, args, isCommand), true
	}
	if name == "ip" {
		return ipRoute(args), true
	}
	return 0, false
}

const moreProgramsAdvice = "For sh, curl, wget and others, build an image with Lictor's Containerfile"

func fail(status int, err error) int {
	fmt.Fprintln(os.Stderr, "==>", err)
	return status
}

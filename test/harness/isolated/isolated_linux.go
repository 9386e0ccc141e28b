// Package isolated runs a test program in new user, network, mount and PID namespaces. The tests then have no route to anything else, and
// the kernel removes all their processes, links and rules when the program ends or is killed. It needs no root.
package isolated

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
)

// insideEnv is set in the process that runs in the new namespaces.
const insideEnv = "LICTOR_TEST_ISOLATED"

// unshare is the command that runs its arguments in the new namespaces. The folder /run is private, because ip
// keeps the names of network namespaces there.
var unshare = []string{
	"unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
	"sh", "-c", `mount -t tmpfs none /run && ip link set lo up && exec "$@"`, "sh",
}

// Inside reports whether this process is the one that Rerun has started.
func Inside() bool { return os.Getenv(insideEnv) != "" && os.Getpid() == 1 }

// Try runs a shell script in new namespaces, to find out whether this machine has what the tests need.
func Try(script string) error {
	if out, err := command("sh", "-c", script).CombinedOutput(); err != nil {
		return fmt.Errorf("unshare: %w\n%s", err, out)
	}
	return nil
}

// Rerun runs this program again, as the first process of the new namespaces, and waits until it has ended.
func Rerun() error {
	dir, err := os.MkdirTemp("", "lictor-network-")
	if err != nil {
		return err
	}
	// The janitor removes the folder when the last holder of this pipe has ended, also if that was by a kill.
	ended, running, err := os.Pipe()
	if err != nil {
		return errors.Join(err, os.Remove(dir))
	}
	janitor := exec.Command("sh", "-c", `read -r line; rm -rf "$0"`, dir)
	janitor.Stdin, janitor.SysProcAttr = ended, &syscall.SysProcAttr{Setsid: true}
	if err := janitor.Start(); err != nil {
		return errors.Join(err, os.Remove(dir))
	}
	defer janitor.Wait()
	defer running.Close()

	runtime.LockOSThread() // the kernel sends Pdeathsig when the thread ends that has started the process
	cmd := command(os.Args...)
	cmd.Env = append(cmd.Env, insideEnv+"=1", "TMPDIR="+dir, "GOTMPDIR="+dir)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdout, os.Stderr, []*os.File{running}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

func command(line ...string) *exec.Cmd {
	cmd := exec.Command(unshare[0], slices.Concat(unshare[1:], line)...)
	cmd.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin") // ip and nft are there, and most users lack these folders
	return cmd
}

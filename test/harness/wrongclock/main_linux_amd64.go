// Wrongclock is the whole program, on a machine whose clock is wrong. A real machine has one clock for all
// processes, so tests start an agent with this program in front:
//
//	wrongclock 48h lictor agent ...
//	wrongclock @FILE lictor agent ...
//
// FILE contains the difference in seconds, as an int64 in the machine's byte order. It is mapped into memory, so a test can move the
// clocks of running agents, all at the same moment.
//
// It does not start lictor, but is the same program. Go asks a function of the kernel for the time, at an
// address that the runtime finds at its start. Wrongclock puts a function in its place that asks the same
// one, and adds the difference. So everything in the process sees the wrong time: certificates, the log and
// what the agent reports. Timers are right, as on a real machine, because they use another clock.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"lictor/command"
)

//go:linkname vdsoClockgettimeSym runtime.vdsoClockgettimeSym
var vdsoClockgettimeSym uintptr

// wrongTime, which is written in assembly, uses these.
var (
	kernelTime uintptr //lint:ignore U1000 the value of vdsoClockgettimeSym until now
	offSeconds *int64  //lint:ignore U1000 added to each time
)

// wrongTimeAddr returns the address of wrongTime.
func wrongTimeAddr() uintptr

func main() {
	if len(os.Args) < 3 {
		fatal("usage: wrongclock DIFFERENCE|@FILE lictor ARGUMENT...")
	}
	off, err := difference(os.Args[1])
	if err != nil {
		fatal(err)
	}
	if vdsoClockgettimeSym == 0 {
		fatal("this kernel has no function that tells the time without a system call")
	}
	kernelTime, offSeconds = vdsoClockgettimeSym, off
	vdsoClockgettimeSym = wrongTimeAddr()
	os.Args = os.Args[2:]
	os.Exit(command.Main(context.Background(), command.Args()))
}

// difference returns the place in memory that holds the difference in seconds.
func difference(arg string) (*int64, error) {
	path, isFile := strings.CutPrefix(arg, "@")
	if !isFile {
		off, err := time.ParseDuration(arg)
		return new(int64(off / time.Second)), err
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	mapped, err := syscall.Mmap(int(file.Fd()), 0, 8, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return (*int64)(unsafe.Pointer(&mapped[0])), nil
}

func fatal(why any) {
	fmt.Fprintln(os.Stderr, "wrongclock:", why)
	os.Exit(1)
}

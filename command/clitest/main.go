// Package clitest runs command lines in the process of a test, against fake agents. Only tests import it.
//
// A package that uses it has a TestMain that calls Main. TestMain stands in the external test package, which may import
// package command.
package clitest

import (
	"context"
	"flag"
	"io"
	"os"
	"os/signal"
	"syscall"
	"testing"

	"lictor/command/cli"
)

// AsProgram is an environment variable that makes the test program behave like lictor, for tests that need a process.
const AsProgram = "LICTOR_TEST_PROGRAM"

// Main runs the tests and exits. It runs many tests at once, because most of them wait. main is command.Main, and run is
// command.Run.
func Main(m *testing.M, main func(context.Context, []string) int, run func(*cli.Environment, []string, io.Writer, io.Writer) int) {
	if os.Getenv(AsProgram) != "" {
		os.Exit(main(context.Background(), os.Args[1:]))
	}
	RunCommandLine = run
	// Under nohup, SIGHUP is ignored, and the programs that the tests start would inherit that. Catching the signal gives them
	// its default handling.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	flag.Set("test.parallel", "16")
	flag.Parse()
	os.Exit(m.Run())
}

package command

import (
	"os"
	"strings"
	"unsafe"

	"lictor/command/cli"
)

// Args returns the arguments of this process. It also overwrites the values of secret flags in the process's own memory, because ps and
// /proc show that memory to other users. The values are visible until Args runs, so a file is a better place for a key.
func Args() []string {
	args := make([]string, 0, len(os.Args))
	isSecretValue := false  // the previous argument was a secret flag without "=", so this argument is its value
	takesSecretArg := false // the command takes a secret as a positional argument
	for i, arg := range os.Args {
		args = append(args, strings.Clone(arg)) // a copy, because the original may be overwritten
		if i == 0 {
			continue
		}
		name, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		isSecretFlag := strings.HasPrefix(arg, "-") && cli.SecretFlags[name]
		switch {
		case isSecretValue:
			overwrite(arg)
		case isSecretFlag && hasValue:
			overwrite(value)
		case takesSecretArg && !strings.HasPrefix(arg, "-"):
			overwrite(arg)
		}
		takesSecretArg = takesSecretArg || args[i] == "set-agent-token"
		isSecretValue = isSecretFlag && !hasValue && !isSecretValue
	}
	return args[1:]
}

// overwrite replaces every byte of s, which must be part of os.Args. The Go runtime leaves those strings where the kernel
// put them, in writable memory.
func overwrite(s string) {
	if s == "" {
		return
	}
	for b := unsafe.Slice(unsafe.StringData(s), len(s)); len(b) > 0; b = b[1:] {
		b[0] = 'x'
	}
}

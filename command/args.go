package command

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"unsafe"
)

// secretFlags are the flags whose values other users of the machine must not see.
var secretFlags = map[string]bool{
	"encrypt": true, "hcl": true, // agent; -hcl may set any secret
	"install": true, "use": true, "remove": true, // keyring
	"rpc-auth": true, "token": true, "join-token": true,
	"secret": true, "config": true, "kubernetes-service-account-jwt": true, // acl
}

// Args returns the arguments of this process. It also overwrites the values of secret flags in
// the process's own memory, because ps and /proc show that memory to other users. Until Args
// runs the values are visible, so a file is a better place for a key.
func Args() []string {
	args := make([]string, 0, len(os.Args))
	secret := false     // the value of a secret flag follows
	positional := false // one of the other arguments is a secret
	for i, arg := range os.Args {
		args = append(args, strings.Clone(arg))
		if i == 0 {
			continue
		}
		name, value, joined := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		isFlag := strings.HasPrefix(arg, "-") && secretFlags[name]
		switch {
		case secret:
			overwrite(arg)
		case isFlag && joined:
			overwrite(value)
		case positional && !strings.HasPrefix(arg, "-"):
			overwrite(arg)
		}
		positional = positional || args[i] == "set-agent-token"
		secret = isFlag && !joined && !secret
	}
	return args[1:]
}

// overwrite replaces every byte of s, which must be part of os.Args. The Go runtime leaves
// those strings where the kernel put them, in memory that may be written.
func overwrite(s string) {
	if s == "" {
		return
	}
	for b := unsafe.Slice(unsafe.StringData(s), len(s)); len(b) > 0; b = b[1:] {
		b[0] = 'x'
	}
}

// argumentRule returns what is wrong with the number of a command's arguments, or "".
type argumentRule func(args []string) (problem string)

func anyNumber([]string) string { return "" }

func between(least, most int, problem string) argumentRule {
	return func(args []string) string {
		if len(args) < least || len(args) > most {
			return problem
		}
		return ""
	}
}

func atLeast(n int, problem string) argumentRule { return between(n, math.MaxInt, problem) }

// atMost says in its problem what was expected, such as "0 or 1".
func atMost(n int, expected string) argumentRule {
	return func(args []string) string { return between(0, n, tooMany(expected, args))(args) }
}

func tooMany(expected string, args []string) string {
	return fmt.Sprintf("Too many arguments (expected %s, got %d)", expected, len(args))
}

// oneName is the rule for one argument that is not empty.
func oneName(problem string) argumentRule {
	return func(args []string) string {
		if len(args) != 1 || args[0] == "" {
			return problem
		}
		return ""
	}
}

// oneOperand is like oneName, with a message of its own for too many arguments.
func oneOperand(missing string) argumentRule {
	return func(args []string) string { return cmp.Or(atMost(1, "1")(args), oneName(missing)(args)) }
}

// secretArgument returns the secret that an argument names. For @FILE, it reads the file. For -, it
// reads standard input. Any other argument is the secret itself. No error contains the secret.
func secretArgument(in *invocation, arg string) (string, error) {
	if path, ok := strings.CutPrefix(arg, "@"); ok {
		return readSecret(path)
	}
	if arg == "-" {
		s, err := readSecretFrom(in.env.stdin)
		if err != nil {
			return "", fmt.Errorf("read the secret from standard input: %w", err)
		}
		return s, nil
	}
	return strings.TrimSpace(arg), nil
}

// dataArgument returns the content of a file for @FILE, standard input for -, and else the
// argument itself.
func dataArgument(in *invocation, arg string) ([]byte, error) {
	switch {
	case arg == "-":
		b, err := io.ReadAll(in.env.stdin)
		if err != nil {
			return nil, fmt.Errorf("Failed to read stdin: %w", err)
		}
		return b, nil
	case strings.HasPrefix(arg, "@"):
		b, err := os.ReadFile(arg[1:])
		if err != nil {
			return nil, fmt.Errorf("Failed to read file: %w", err)
		}
		return b, nil
	}
	return []byte(arg), nil
}

// sourceName says where the data of an argument is from, for error messages (see dataArgument).
func sourceName(arg string) string {
	if file, ok := strings.CutPrefix(arg, "@"); ok {
		return file
	}
	if arg == "-" {
		return "standard input"
	}
	return "the argument"
}

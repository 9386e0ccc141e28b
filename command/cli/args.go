package cli

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
)

// SecretFlags are the flags whose values other users of the machine must not see.
var SecretFlags = map[string]bool{
	"encrypt": true, "hcl": true, // agent; -hcl may set any secret
	"install": true, "use": true, "remove": true, // keyring
	"rpc-auth": true, "token": true, "join-token": true,
	"secret": true, "config": true, "kubernetes-service-account-jwt": true, // acl
}

// ArgumentRule returns what is wrong with the number of a command's arguments, or "".
type ArgumentRule func(args []string) (problem string)

// AnyNumber is the rule that accepts any number of arguments.
func AnyNumber([]string) string { return "" }

// Between is the rule for minArgs to maxArgs arguments. problem is the message for any other number.
func Between(minArgs, maxArgs int, problem string) ArgumentRule {
	return func(args []string) string {
		if len(args) < minArgs || len(args) > maxArgs {
			return problem
		}
		return ""
	}
}

// AtLeast is the rule for n or more arguments. problem is the message for fewer.
func AtLeast(n int, problem string) ArgumentRule { return Between(n, math.MaxInt, problem) }

// AtMost is the rule for up to n arguments. expected is for the error message, such as "0 or 1".
func AtMost(n int, expected string) ArgumentRule {
	return func(args []string) string { return Between(0, n, TooMany(expected, args))(args) }
}

// TooMany returns the message for too many arguments. expected is a text such as "0 or 1".
func TooMany(expected string, args []string) string {
	return fmt.Sprintf("Too many arguments (expected %s, got %d)", expected, len(args))
}

// OneName is the rule for one argument that is not empty.
func OneName(problem string) ArgumentRule {
	return func(args []string) string {
		if len(args) != 1 || args[0] == "" {
			return problem
		}
		return ""
	}
}

// OneOperand is like OneName, with a message of its own for too many arguments.
func OneOperand(missingText string) ArgumentRule {
	return func(args []string) string { return cmp.Or(AtMost(1, "1")(args), OneName(missingText)(args)) }
}

// SecretArgument returns the secret that an argument names. For @FILE, it reads the file. For -, it
// reads standard input. Any other argument is the secret itself. No error contains the secret.
func SecretArgument(in *Invocation, arg string) (string, error) {
	return untilInterrupt(in.Ctx, func() (string, error) { return readSecretArgument(in, arg) })
}

func readSecretArgument(in *Invocation, arg string) (string, error) {
	if path, ok := strings.CutPrefix(arg, "@"); ok {
		return ReadSecret(path)
	}
	if arg == "-" {
		s, err := ReadSecretFrom(in.Env.Stdin)
		if err != nil {
			return "", fmt.Errorf("read the secret from standard input: %w", err)
		}
		return s, nil
	}
	return strings.TrimSpace(arg), nil
}

// DataArgument returns the content of a file for @FILE, and standard input for -. Any other argument is the data itself.
func DataArgument(in *Invocation, arg string) ([]byte, error) {
	return untilInterrupt(in.Ctx, func() ([]byte, error) { return readDataArgument(in, arg) })
}

func readDataArgument(in *Invocation, arg string) ([]byte, error) {
	switch {
	case arg == "-":
		b, err := io.ReadAll(in.Env.Stdin)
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

// SourceName says where the data of an argument is from, for error messages (see DataArgument).
func SourceName(arg string) string {
	if file, ok := strings.CutPrefix(arg, "@"); ok {
		return file
	}
	if arg == "-" {
		return "standard input"
	}
	return "the argument"
}
